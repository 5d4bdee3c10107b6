# Every kind of entry, with subtree keys, the trash, schedules and a quota; then the service.

mkdir "$east/tree" "$west/tree"
for site in east west; do
    dfs --cluster $site trash keep 1d --min-age 0
    dfs --cluster $site cluster key tree --subtree /tree
    dfs --cluster $site snapshot schedule /tree --hourly 1
done
dfs --cluster west setfacl -m d:u:77:rwx /tree
mirror=(dfs --cluster west/tree mirror run --from east/tree / /)

# The datanodes count all reads of a restricted key that do not cover a whole chunk.
served() {
    local sum=0 address
    for address in $(sed -n 's/^http_listen = "\(.*\)"/\1/p' east/dn*/datanode.toml); do
        sum=$((sum + $(metric "$address" dfs_datanode_read_bytes_total)))
    done
    echo $sum
}
pass() {
    local before
    before=$(served)
    sent=$("${mirror[@]}" --json | field sent_bytes)
    read=$(($(served) - before))
    echo "sent $sent, read $read"
    compare /tree
}

top=$east/tree
mkdir -p "$top"/a/{b,.snapshots,closed}
head -c 6M /dev/urandom > "$top/a/b/large"
echo data | dd of="$top/sparse" bs=1M seek=9 status=none
truncate -s 12M "$top/sparse"
echo odd > "$top/a/closed/"$'new\nline\xff'
install -m 6755 -o 1000 -g 2000 "$top/a/closed/"* "$top/program"
dfs --cluster east setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 /tree/program
dfs --cluster east setfattr -n trusted.note -v one /tree/a/b/large
dfs --cluster east setfacl -m u:3000:rx,d:g:4000:r /tree/a
ln "$top/a/b/large" "$top/link"
ln "$top/sparse" "$east/outside"
ln -s ../nowhere "$top/a/symlink"
mkfifo "$top/fifo"
mknod "$top/device" c 1 3
install -m 1000 /dev/null "$top/empty"
chown -h 5:6 "$top"/{a/symlink,fifo,a/closed,.}
touch -h -d '1960-01-01 00:00:00.123456789' "$top"/{a/symlink,program,a}
chmod 0 "$top/a/closed"
pass
test "$sent" = $((6 * 1048576 + 13))

mv "$top/a" "$top/renamed"
pass
test "$sent $read" = "0 0"

# The other file shares the chunk, so that the datanodes count the read.
for block in 0 700; do
    dd if=/dev/urandom of="$top/link" bs=4K seek=$block count=1 conv=notrunc status=none
    echo other >> "$east/other"
    pass
    ((sent == 4096 && read >= 4096 && read <= 1048576))
done

fallocate --punch-hole -o 1M -l 2M "$top/link"
rm -r "$top/renamed/closed" "$top/fifo"
pass
test "$sent" = 0
for file in link sparse; do test "$(stat -c %b "$top/$file")" = "$(stat -c %b "$west/tree/$file")"; done

dfs --cluster west quota set /tree --bytes 5M
head -c 2M /dev/urandom > "$top/too-much"
refused "the target is full" "${mirror[@]}"
test "$(status /tree unfinished)" = True
compare /tree
dfs --cluster west quota clear /tree
pass

# The subtree keys continue after an administrator's pass, whose snapshots they cannot remove.
dfs --cluster west mirror run --from east /tree /tree
for _ in 1 2; do "${mirror[@]}" --log warn 2> warnings; done
grep -q "obsolete snapshot" warnings

dfs --cluster east cluster key squashed --root-squash
refused "can act as root" dfs --cluster west mirror run --from east/squashed /tree /tree
refused "same cluster" dfs --cluster west mirror run --from west /tree /team
refused "source is the target" dfs --cluster east mirror reset --from west /tree /tree
refused "lacks the snapshot" dfs --cluster west mirror run --from east /team /tree
refused "not empty" dfs --cluster west mirror run --from east /tree /
refused "not the target" dfs --cluster east mirror promote /tree

"${mirror[@]}" --every 1s --http "$port" > service.log 2>&1 &
echo 12345 > "$top/served"
eventually reaches dfs_mirror_sent_bytes_total 6
echo stray > "$west/tree/stray"
eventually reaches dfs_mirror_failed_passes_total 2
eventually reaches dfs_mirror_lag_seconds 2
kill $!
wait $!
grep -q "the target was written to" service.log
compare /tree
