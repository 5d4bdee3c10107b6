# Records two clusters with directory snapshots, S3 versions and a mirror as the fixture $1. See
# deploy/testbed/fixtures/README.md.
# shellcheck shell=bash source=sites.sh
. "$(dirname "$0")/sites.sh"
test ! -e "$1"
archive=$(realpath "$1")
# The datanodes record the paths of their volumes.
cd /run || exit
start_sites
mkdir expected

east mkdir -p /team/docs
echo first | east put - /team/docs/plan
echo removed | east put - /team/removed
east snapshot create monday --dir /team
echo second | east put -f - /team/docs/plan
east rm /team/removed
east snapshot create tuesday --dir /team
east mv /team/docs /team/papers
east snapshot diff monday tuesday /team >expected/diff

east s3 key add >s3-key
# shellcheck source=/dev/null
. ./s3-key
s3 PUT bucket
s3 PUT bucket/report --data-binary unversioned
s3 PUT 'bucket?versioning=' --data-binary '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
s3 PUT bucket/report --data-binary one
s3 PUT bucket/report --data-binary two --header 'Content-Type: text/x-report' --header 'x-amz-tagging: kind=weekly'
s3 PUT bucket/dir/deleted --data-binary hidden
s3 DELETE bucket/dir/deleted
versions | grep -oP '<(Key|VersionId|ETag|IsLatest)>[^<]*' | sort >expected/versions

west mkdir /team /bucket
west mirror run --from east /team /team
echo third | east put -f - /team/papers/plan
west mirror run --from east /team /team
west mirror run --from east /buckets/bucket /bucket

stop_sites
# These have the paths of the recording machine.
rm -f {east,west}/{*.start,*.log,*.pid,up.lock}
find east west -name 'LOG' -delete -o -name 'LOG.old*' -delete
tar --sparse --numeric-owner -czf "$archive" east west s3-key expected
