# What keeps backups, snapshots, buckets and quotas safe without any option. The argument names the case.
# shellcheck shell=bash source=sites.sh
. "$(dirname "$0")/sites.sh"

small=(--namenodes 1 --datanodes 1 --replication 1)

start_with_s3() {
    dfs -q up "${small[@]}" --gateway "$@"
    dfs s3 key add >s3-key
    # shellcheck source=/dev/null
    . ./s3-key
}

secrets() {
    start_with_s3
    s3 PUT bucket
    s3 PUT bucket/private-name --data-binary content
    dfs -q cluster key --admin nightly
    cp -a dfs-data/nightly service
    backup=$(dfs --cluster service backup create backups)
    refused 1 '' grep -raF -e "$AWS_SECRET_ACCESS_KEY" -e private-name backups
    dfs -q down
    rm -r dfs-data/nn1/data

    echo "== Another key of the cluster checks the checksums, but opens nothing"
    rm -r dfs-data/nightly
    restore() { dfs backup restore "$@" --config dfs-data/nn1/namenode.toml; }
    refused 0 'a restore needs' dfs backup verify backups
    head -c -1 "$backup" >truncated
    refused 6 'is truncated' dfs backup verify truncated
    refused 4 'encrypted for' restore backups --key dfs-data/pki/admin.key
    refused 4 'encrypted for' dfs backup decrypt backups
    test ! -e dfs-data/nn1/data

    echo "== A namenode without the key restores the output of decrypt"
    sed 's/$/\r/' service/client.key >crlf.key
    dfs backup decrypt backups --key crlf.key >plain
    grep -qaF "$AWS_SECRET_ACCESS_KEY" plain
    refused 6 'is truncated' restore truncated --key crlf.key
    dfs --cluster service backup decrypt backups | restore -
    rm -r dfs-data/nn1/data

    echo "== A restore finds the key in the cluster's directory"
    cp -a service dfs-data/nightly
    restore backups
    dfs -q up
    dfs safe-mode wait
    dfs safe-mode leave
    dfs s3 key confirm --all
    eventually prints '^content$' s3 GET bucket/private-name
}

# record ARCHIVE: see deploy/testbed/fixtures/README.md.
record() {
    dfs -q up "${small[@]}"
    echo content | dfs -q put - /file
    dfs backup create backups
    dfs -q down
    rm -r dfs-data/nn1/data dfs-data/*.{start,log}
    tar --sparse --numeric-owner -czf "$1" dfs-data backups
}

recorded() {
    for fixture in "$CHECKOUT"/deploy/testbed/fixtures/metadata-backup-*.tar.gz; do
        cd "$(mktemp -d -p "$SITE")"
        tar --numeric-owner --warning=no-timestamp -xzf "$fixture"
        dfs backup restore backups --config dfs-data/nn1/namenode.toml
        dfs -q up
        dfs safe-mode wait
        test "$(dfs cat /file)" = content
        dfs -q down
    done
}

# while_frozen COMMAND...: the leader cannot tell whether a stopped mount has pending changes.
while_frozen() {
    local worker
    worker=$(pgrep -P "$(cat dfs-data/m1.pid)")
    echo line >>mnt/team/log
    kill -STOP "$worker"
    "$@"
    kill -CONT "$worker"
}

frozen() {
    dfs -q up "${small[@]}" --mount mnt --hdfs
    dfs -q mkdir /team
    dfs chown nobody /team
    dfs setfattr -n trusted.dfs.hdfs-snapshottable -v '' /team
    printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
    dfs backup full init offsite.toml
    older=$(dfs backup create backups)
    fails() { while_frozen refused 5 'was made.*did not flush' "$@"; }
    fails dfs snapshot create whole
    fails dfs snapshot create part --dir /team
    while_frozen prints 'SnapshotException.*did not flush' \
        curl -sS --noproxy '*' -X PUT 'http://127.0.0.1:9870/webhdfs/v1/team?op=CREATESNAPSHOT&user.name=nobody'
    prints 'no snapshots' dfs snapshot list
    fails dfs backup create backups --keep 1 --resume
    fails dfs backup full create offsite.toml
    test "$(find backups -name '*.dfsbackup' -o -name '*.partial')" = "backups/${older##*/}"
    test "$(dfs --json backup list | jq '.backups | length')" = 1
    refused 3 'no complete backup' dfs backup full verify offsite.toml

    while_frozen refused 0 'warning: the backup may lack' dfs backup create backups --keep 1 --allow-late
    test -e "$older"
}

scheduled() {
    dfs -q up "${small[@]}" --mount mnt
    dfs -q mkdir /team
    schedule() {
        dfs snapshot schedule /team --hourly 1
        eventually prints auto- dfs snapshot list
    }
    while_frozen schedule
    prints 'auto-.*Z-incomplete' dfs snapshot list
}

denial() {
    start_with_s3 --mount /run/mnt
    bucket=/run/mnt/buckets/bucket
    s3 PUT bucket
    s3 PUT bucket/key --data-binary content
    chmod 755 $bucket
    s3 PUT 'bucket?policy=' --data-binary '{"Statement": {"Effect": "Deny", "Principal": {"AWS": "1602"},
        "Action": "s3:*", "Resource": ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"]}}'
    read_as() { setpriv --reuid "$1" --regid "$1" --clear-groups cat $bucket/key; }
    # After many changes, the mount decides those of this directory by itself.
    for files in 0 200; do
        for number in $(seq $files); do touch "$bucket/$number"; done
        for change in 'chmod g-rx' 'setfacl -m m::-' 'setfacl -b' 'setfacl -x u:1602' 'setfacl -m u:1602:rx' 'chown 1602'; do
            # shellcheck disable=SC2086
            refused 1 'not permitted' $change $bucket
        done
    done
    refused 4 'policy denies' dfs chmod 705 /buckets/bucket
    chmod 700 $bucket
    refused 1 'not permitted' chmod o+rx $bucket
    chmod 755 $bucket
    refused 1 'Permission denied' read_as 1602
    read_as 1603
    s3 DELETE 'bucket?policy='
    read_as 1602
}

quota() {
    dfs -q up "${small[@]}"
    used() { dfs --json quota get "$1" | jq ".quotas[0].used_$2"; }
    # put_all SOURCE DIRECTORY: eight commands each copy the source, and each succeeds or names the quota.
    put_all() {
        local number processes=()
        for number in {1..8}; do
            dfs -q put -r "$1" "$2/$number" 2>"said-$number" &
            processes+=($!)
        done
        for number in {1..8}; do
            if wait "${processes[number - 1]}"; then
                dfs -q get -r "$2/$number" copy
                diff -r "$1" copy
                rm -r copy
            else
                grep -qi 'quota exceeded' "said-$number" || { cat "said-$number" && false; }
            fi
        done
    }
    dfs -q mkdir /large /small /many
    dfs quota set /large --bytes 20M
    dfs quota set /small --bytes 4M
    dfs quota set /many --files 500
    head -c 15M /dev/urandom >file
    mkdir tree
    head -c 3M /dev/urandom | split -b 8K - tree/

    put_all file /large
    test "$(used /large bytes)" -le $((22 << 20))
    put_all tree /small
    test "$(used /small bytes)" -le $(((4 << 20) * 11 / 10))
    put_all tree /many
    test "$(used /many files)" -le 550
    # A failed command leaves neither a temporary file nor one that lacks its data.
    test -z "$(dfs find /large /small -type f -size 0)$(dfs find / -name '.dfs*')"
    dfs fsck
}

# Runs dfs as a client that remembers no namenodes, and whose cluster file is from before the removal of nn1.
as_outdated_client() {
    rm -rf starting
    cp -a outdated starting
    dfs --cluster starting "$@"
}

revoked() {
    dfs -q up --namenodes 3 --datanodes 1 --replication 1
    dfs -q cluster key --admin away
    cp -a dfs-data/away outdated
    dfs -q down
    cp -a dfs-data/nn1 disposed
    dfs -q up
    dfs namenode transfer-leader nn2
    dfs namenode remove nn1
    dfs cluster revoke nn1
    dfs mkdir /later
    rm -rf dfs-data/nn1
    mv disposed dfs-data/nn1
    dfs namenode recover dfs-data/nn1/namenode.toml --others-are-lost
    dfs namenode --config dfs-data/nn1/namenode.toml >logs/nn1 2>&1 &
    eventually grep -q 'now the leader' logs/nn1
    # Namenodes compare their terms once a second.
    sleep 3
    refused 1 '' grep 'from before a restore' dfs-data/nn2.log
    as_outdated_client rmdir /later
    as_outdated_client mkdir /written
    dfs rmdir /written
    as_outdated_client --json namenode list | grep -q nn3

    # Without nn3, each side has one vote. nn2 answers slowly once its lease as the leader has run out.
    kill -KILL "$(cat dfs-data/nn3.pid)"
    sleep 1
    sed -i -z 's/\[\[namenodes\]\]\nid = 3\n[^[]*//' outdated/cluster.toml
    refused 5 'nn1, nn2 report each other as removed' as_outdated_client --json status
}

"$@"
