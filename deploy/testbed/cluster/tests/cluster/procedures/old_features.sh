# Uses the clusters that record_features.sh has recorded, before and after finalizing their upgrade.
# shellcheck shell=bash source=features.sh
. "$(dirname "$0")/features.sh"

# as USER GROUP COMMAND...
as() { setpriv --reuid "$1" --regid "$2" --clear-groups "${@:3}"; }

check_journal() {
    test "$(cat $mnt/journaled/late-{1..3} | xargs)" = "late 1 late 2 late 3"
    for number in {1..40}; do test "$(cat "$mnt/journaled/early-$number")" = "early $number"; done
}

check_junction() {
    prints ' 1 +ok +/teams/vision$' dfs junction list
    test "$(cat $mnt/teams/vision/plan $mnt/teams/.snapshots/monday/{notes,vision/plan} | xargs)" = "second first first"
    echo "$1" >"$mnt/teams/vision/$1"
    refused 1 'cross-device' ln "$mnt/teams/vision/$1" "$mnt/teams/$1"
    # The recorded cluster has a killed mount.
    dfs snapshot create "$1" --dir /teams --allow-late
    test "$(dfs cat "/teams/.snapshots/$1/vision/$1")" = "$1"
    dfs junction add "/teams/$1" --group 1
    dfs junction remove "/teams/$1"
}

check_locks() {
    for file in /records/{governance,compliance,held} /teams/vision/locked; do
        refused 1 'not permitted' rm -f "$mnt$file"
        refused 1 'not permitted' truncate -s 0 "$mnt$file"
        test "$(cat "$mnt$file")" = "${file##*/}"
    done
    prints 'hold audit' dfs retain list /records/held
    refused 4 compliance dfs retain unlock /records/compliance
    refused 4 lock dfs snapshot remove monday --dir /teams

    version_ids report | diff expected/version-ids -
    for id in $(tail -2 expected/version-ids); do refused 22 AccessDenied s3 DELETE "bucket/report?versionId=$id"; done
    s3 GET "bucket/report?retention=&versionId=$(tail -1 expected/version-ids)" | cmp expected/retention -
    test "$(contents_of_versions report | xargs)" = "current held locked"
}

check_quotas() {
    eventually has_recorded_usage
    refused 1 'quota exceeded' as 1001 1001 dd if=/dev/zero of=$mnt/scratch/large bs=40000 count=1 conv=fsync
    refused 1 'quota exceeded' as 1002 1002 touch $mnt/scratch/fourth
    refused 1 'quota exceeded' as 1004 2000 touch $mnt/scratch/third
    as 1004 1004 touch $mnt/scratch/first
    sync $mnt/scratch
    dfs --json quota report /scratch | jq -e 'any(.owners[]; .kind == "user" and .id == 1004 and .used_files == 1)'
    rm -f $mnt/scratch/{large,first}
}

# Later versions may add fields to the report, and the owners' names depend on the machine.
has_recorded_usage() {
    dfs --json quota report /scratch |
        jq -e --slurpfile recorded expected/quota-report 'contains($recorded[0] | del(.owners[].name))'
}

check_moved_junction() {
    prints ' 1 +ok +/moved$' dfs junction list
    test "$(cat $mnt/moved/below/file $mnt/.snapshots/unmoved/moved/below/file | xargs)" = "second first"
    echo "$1" >"$mnt/moved/$1"
    test "$(dfs cat "/moved/$1")" = "$1"
}

check_rate_limits() {
    dfs --json limit | jq -e --slurpfile recorded expected/limits 'contains($recorded[0] | del(.. | .name?))'
    install -o 1005 /dev/null $mnt/limited
    # At 64 KiB per second, this takes at least three seconds after the first burst.
    local start=$SECONDS
    as 1005 1005 dd status=none if=/dev/zero of=$mnt/limited bs=32K count=8 conv=fsync
    test $((SECONDS - start)) -ge 2
    rm $mnt/limited
}

check_confirmed_keys() {
    for file in /teams/notes /teams/vision/plan; do
        dfs --cluster dfs-data/confirmed cat $file
        refused 4 'dfs cluster confirm' dfs --cluster dfs-data/disabled cat $file
    done
}

check_key_groups() {
    prints 'member .* groups 2006' dfs cluster keys
    test "$(dfs --cluster dfs-data/member cat /for-2006 /teams/vision/for-2006 | xargs)" = "shared shared"
}

check() {
    check_journal
    check_junction "$1"
    check_locks
    check_quotas
    if [[ $fixture != *-state-19.tar.gz ]]; then
        check_moved_junction "$1"
        check_rate_limits
        check_confirmed_keys
    fi
    if [[ $fixture != *-state-@(19|20).tar.gz ]]; then
        check_key_groups
        # The move has recorded the copy of this subdirectory.
        test "$(cat $mnt/moved/below/.snapshots/own/file)" = first
        # The lock of an expired session blocks nobody.
        flock --nonblock $mnt/expired-lock true
    fi
    for file in /text /teams/vision/text; do
        dfs cat $file | cmp - <(text $file)
        cmp "$mnt$file" <(text $file)
    done
    dfs fsck
}

# Other users must be able to reach the mount.
mnt=/run/mnt
mkdir $mnt
for fixture in "$CHECKOUT"/deploy/testbed/fixtures/features-*.tar.gz; do
    cd "$(mktemp -d -p "$SITE")"
    tar --numeric-owner --warning=no-timestamp -xzf "$fixture"
    # shellcheck source=/dev/null
    . ./s3-key
    test "$(compressed_replicas)" -ge 4
    start_cluster
    eventually grep -E 'replayed the journal .*records=[1-9]' dfs-data/nn1.log
    dfs -q mount -o allow_other $mnt
    check before
    dfs upgrade finalize --timeout 1m
    check after

    dfs retain unlock /records/governance /teams/vision/locked
    dfs retain release audit /records/held
    rm $mnt/records/{governance,held} $mnt/teams/vision/locked
    dfs umount $mnt
    dfs -q down
done
