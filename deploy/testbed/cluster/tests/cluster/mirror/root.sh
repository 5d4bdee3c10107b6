# The whole tree, with a mirror that is killed within a large file.

for site in east west; do dfs --cluster $site trash keep 1d --min-age 0; done
mkdir -p "$east/gone/below"
for site in east west; do mkdir "${!site}/.hdfs-tokens"; done
touch "$east/.hdfs-tokens/east" "$west/.hdfs-tokens/west"
echo trashed > "$east/trashed"
dfs --cluster east rm /trashed
dfs --cluster east setfattr -n trusted.dfs.secret -v east /
dfs --cluster west setfattr -n trusted.dfs.secret -v west /
head -c 100M /dev/urandom > "$east/large"

# The quota keeps the pass from completing before the kill.
dfs --cluster west quota set / --bytes 90M
dfs --cluster west mirror run --from east / / --every 1h --http "$port" > service.log 2>&1 &
eventually reaches dfs_mirror_sent_bytes_total $((96 << 20))
kill -9 $!
wait $! || true
refused "no consistent copy" dfs --cluster west mirror promote /
dfs --cluster west quota clear /
test "$(dfs --cluster west --json mirror run --from east / / | field sent_bytes)" = $((36 << 20))
compare /

rm -r "$east/gone" "$east/large"
dfs --cluster west mirror run --from east / /
compare /
dfs --cluster west getfattr -n trusted.dfs.secret / | grep west
test "$(ls "$west/.hdfs-tokens")" = west

# A reset that cannot use its source leaves the target as it is.
mkdir -p "$east/other/.trash"
dfs --cluster west mirror run --from east / /
refused "is reserved" dfs --cluster west mirror reset --from east /other /
dfs --cluster west ls /other/.trash
