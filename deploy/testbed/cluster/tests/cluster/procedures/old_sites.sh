# Continues the work of the clusters that record_sites.sh has recorded, before and after finalizing their upgrade.
# shellcheck shell=bash source=sites.sh
. "$(dirname "$0")/sites.sh"

check() {
    test "$(east cat /team/.snapshots/monday/docs/plan /team/.snapshots/monday/removed | xargs)" = "first removed"
    test "$(east cat /team/.snapshots/tuesday/docs/plan)" = second
    east snapshot diff monday tuesday /team | diff expected/diff -
    test "$(contents_of_versions report | xargs)" = "two one unversioned"
    prints 'text/x-report' s3 GET bucket/report --include
    prints weekly s3 GET 'bucket/report?tagging='
    refused 22 NoSuchKey s3 GET bucket/dir/deleted

    # The mirrors continue from their last pass.
    echo "$1" | east put - "/team/$1"
    prints "changes?, $((${#1} + 1)) B sent" west mirror run --from east /team /team
    test "$(west cat /team/papers/plan "/team/$1" | xargs)" = "third $1"
    west mirror run --from east /buckets/bucket /bucket
    test "$(west cat /bucket/report)" = two
    east fsck
    west fsck
}

for fixture in "$CHECKOUT"/deploy/testbed/fixtures/sites-*.tar.gz; do
    cd "$(mktemp -d -p "$SITE")"
    tar --numeric-owner --warning=no-timestamp -xzf "$fixture"
    # shellcheck source=/dev/null
    . ./s3-key
    start_sites
    check before
    east upgrade finalize --timeout 1m
    west upgrade finalize --timeout 1m
    check after
    versions | grep -oP '<(Key|VersionId|ETag|IsLatest)>[^<]*' | sort | diff expected/versions -
    east snapshot restore monday /team
    test "$(east cat /team/docs/plan)" = first
    stop_sites
done
