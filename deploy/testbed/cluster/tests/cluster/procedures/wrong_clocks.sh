# Backups, undo, mirrors and lifecycle rules with wrong clocks. The argument is the LD_PRELOAD for libfaketime.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

full() { dfs backup full "$1" offsite.toml "${@:2}"; }
faked=(env "LD_PRELOAD=$1" FAKETIME_NO_CACHE=1 DONT_FAKE_MONOTONIC=1 FAKETIME_DONT_FAKE_MONOTONIC=1)
ahead() { "${faked[@]}" FAKETIME=+30d dfs "$@"; }
set_clocks() { echo "$1" >offset.new && mv offset.new offset; }
write() { echo "$1" | dfs -q put -f - /t/file; }
save() { write "$1" && dfs snapshot create "$1" --dir /t; }

# libfaketime leaves files there.
mount -t tmpfs tmpfs /dev/shm
set_clocks +0
"${faked[@]}" "FAKETIME_TIMESTAMP_FILE=$SITE/offset" dfs -q up --namenodes 1 --datanodes 1 --replication 1
dfs -q up --dir west --namenodes 1 --datanodes 1 --replication 1
dfs mkdir /t /m /buckets
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
full init

echo "== The last full backup is the newest"
write old
ahead backup full create offsite.toml --keep 2
names=()
for version in 1 2 3; do
    write $version
    names+=("$(full create --keep 2)")
done
full extract -i key /t/file extracted
test "$(cat extracted)" = 3
test "$(full list | awk '/-full-/ { print $1 }' | xargs)" = "${names[*]:1}"

echo "== So are the last metadata backup and the last saved keys"
ahead backup create metadata
last=$(dfs backup create metadata)
prints "$(basename "$last")" dfs backup verify metadata
ahead backup full save-keys offsite.toml dfs-data
touch dfs-data/added
full save-keys dfs-data
full restore-keys -i key keys
test -e keys/added

echo "== A gateway whose clock is ahead expires no object early"
dfs --json s3 key add 0:0 >access.json
credentials=$(python3 -c 'import json; print("{access_key}:{secret_key}".format(**json.load(open("access.json"))))')
s3_put() {
    curl -fsS --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 --user "$credentials" -X PUT -H 'content-type: text/xml' \
        -H "x-amz-content-sha256: $(printf %s "$2" | sha256sum | cut -c -64)" --data-binary "$2" "http://127.0.0.1:7000/$1"
}
rule() { echo "<Rule><Filter><Prefix>$1</Prefix></Filter><Status>Enabled</Status><Expiration>$2</Expiration></Rule>"; }
dfs gateway --s3 127.0.0.1:7000 --s3-root /buckets 2>logs/gateway &
eventually s3_put bucket ''
s3_put 'bucket?lifecycle=' \
    "<LifecycleConfiguration>$(rule a '<Days>7</Days>')$(rule z '<Date>2020-01-01T00:00:00Z</Date>')</LifecycleConfiguration>"
kill $!
wait $!
dfs touch /buckets/bucket/{a,z}
"${faked[@]}" FAKETIME=+30d dfs gateway --s3 127.0.0.1:7001 --s3-root /buckets 2>>logs/gateway &
eventually refused 3 '' dfs stat /buckets/bucket/z
kill $!
wait $!
dfs stat /buckets/bucket/a

echo "== The lag of a mirror, and the snapshot of a replaced target"
dfs --cluster west mkdir /m
dfs --cluster west mirror run --from dfs-data /m /m
prints '"lag_s":[0-9]{1,3}[,}]' ahead --cluster west --json mirror status /m
stale=$(dfs ls /m/.snapshots)
dfs --cluster west mv /m /former
dfs --cluster west mkdir /m
dfs --cluster west mirror run --from dfs-data /m /m
test "$(dfs mirror status /m | grep -c '^sent .*mirror-sent-.* old')" = 2
prints 'OK +mirrors' dfs doctor

echo "== undo with a wrong clock at the client, and after a jump of the cluster's clocks"
save v1
refused 3 'no snapshot is at least' ahead undo /t --to 1d
has_jumped() { dfs touch /probe && dfs get -fp /probe probe && (($(stat -c %Y probe) > EPOCHSECONDS + 86400)); }
set_clocks +20d
eventually has_jumped
echo WRITTEN-AHEAD | dfs -q put - /ahead
set_clocks +0
save v2
save v3
write mistake
sleep 1.2
dfs undo /t --to 1s
test "$(dfs cat /t/file)" = v3
eventually refused 1 'v1. is uncertain' dfs undo /t --to 1h --dry-run
prints 'ahead of the clocks' dfs undo /t --to 1s --dry-run
prints 'ahead of the clocks' dfs --json doctor

echo "== doctor names only the snapshot that no pass replaces"
dfs --cluster west mirror run --from dfs-data /m /m
test "$(dfs --json doctor | grep -o 'mirror-sent[-0-9a-f]*' | sort -u)" = "$stale"

echo "== A scrub verifies a replica that was written while the clocks were ahead"
replica=$(grep -rl --include='*.chunk' WRITTEN-AHEAD dfs-data/dn1)
printf X | dd status=none conv=notrunc bs=1 seek="$(grep -abo WRITTEN-AHEAD "$replica" | cut -d: -f1)" of="$replica"
dfs scrub --now
eventually prints /ahead dfs fsck
dfs rm /ahead

echo "== Two restores of a backup that is ahead of the clock give out different chunk IDs"
backup=$(dfs backup create metadata)
dfs -q down
for round in 1 2; do
    # Restores differ by the second in which they run.
    sleep $((round - 1))
    cp -a dfs-data stopped
    rm -r dfs-data/nn1/data
    dfs backup restore "$backup" --config dfs-data/nn1/namenode.toml
    dfs -q up
    dfs safe-mode wait
    # The backup may still have the chunk that was damaged above.
    dfs safe-mode leave --force
    write restored
    find dfs-data/dn1 -ignore_readdir_race -path '*/chunks/*.chunk' -printf '%f\n' | sort | tail -n 1 >"chunk$round"
    dfs -q down
    rm -r dfs-data
    mv stopped dfs-data
done
refused 1 differ cmp chunk1 chunk2
