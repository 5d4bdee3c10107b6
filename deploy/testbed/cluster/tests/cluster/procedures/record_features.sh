# Records a cluster that uses many features as the fixture $1. deploy/testbed/fixtures/README.md lists them.
# shellcheck shell=bash source=features.sh
. "$(dirname "$0")/features.sh"
test ! -e "$1"
archive=$(realpath "$1")
# The datanodes record the paths of their volumes.
cd /run || exit
start_cluster
mkdir expected

# The restore of a full backup disables the keys.
for key in confirmed disabled; do dfs -q cluster key $key; done
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
dfs backup full init offsite.toml
backup=$(dfs backup full create offsite.toml)
dfs -q down
rm -r dfs-data/[nd]n*/data
for config in dfs-data/dn*/datanode.toml; do dfs backup full restore offsite.toml "$backup" -i key --datanode "$config"; done
for config in dfs-data/nn*/namenode.toml; do dfs backup full restore offsite.toml "$backup" -i key --namenode "$config"; done
prints 'only the nodes' start_cluster
dfs safe-mode wait
dfs cluster confirm gw1 confirmed
for config in cluster group1; do dfs --cluster dfs-data/$config.toml safe-mode leave; done
start_cluster

dfs limit set --user 1005 --bytes 64K
dfs limit set --key confirmed --ops 500
dfs --json limit >expected/limits

dfs mkdir -p /moved/below
echo first | dfs put - /moved/below/file
dfs snapshot create unmoved
dfs snapshot create own --dir /moved/below
echo second | dfs put -f - /moved/below/file
dfs junction move /moved --group 1

dfs mkdir -p /teams /records /scratch
dfs junction add /teams/vision --group 1
echo first | dfs put - /teams/notes
echo first | dfs put - /teams/vision/plan
dfs snapshot create monday --dir /teams
echo second | dfs put -f - /teams/vision/plan

# The locks last a century, so that the fixture does not expire.
dfs config set retention-max-days 36525
for file in /records/{governance,compliance,held} /teams/vision/locked; do echo "${file##*/}" | dfs put - $file; done
dfs retain lock /records/governance /teams/vision/locked --for 36500d
dfs retain lock /records/compliance --for 36500d --mode compliance --yes
dfs retain hold audit /records/held
dfs snapshot lock monday --dir /teams --for 36500d

dfs s3 key add >s3-key
# shellcheck source=/dev/null
. ./s3-key
s3 PUT bucket --header 'x-amz-bucket-object-lock-enabled: true'
s3 PUT bucket/report --data-binary locked --header 'x-amz-object-lock-mode: COMPLIANCE' \
    --header "x-amz-object-lock-retain-until-date: $(date -u -d '+36500 days' +%FT%TZ)"
s3 PUT bucket/report --data-binary held --header 'x-amz-object-lock-legal-hold: ON'
s3 PUT bucket/report --data-binary current
version_ids report >expected/version-ids
s3 GET "bucket/report?retention=&versionId=$(tail -1 expected/version-ids)" >expected/retention

dfs chmod 1777 /scratch
dfs quota set /scratch --each-user --files 3
dfs quota set /scratch --user 1001 --bytes 64K
dfs quota set /scratch --group 2000 --files 2
head -c 40000 /dev/zero | dfs put - /scratch/of-1001
dfs chown 1001:1001 /scratch/of-1001
dfs touch /scratch/of-1002-{a,b,c} /scratch/of-2000-{a,b}
dfs chown 1002:1002 /scratch/of-1002-{a,b,c}
dfs chown 1003:2000 /scratch/of-2000-{a,b}
dfs --json quota report /scratch >expected/quota-report

dfs -q cluster key member --user 1006:1006 --groups 2006
for file in /for-2006 /teams/vision/for-2006; do
    echo shared | dfs put - $file
    dfs chown 0:2006 $file
    dfs chmod 640 $file
done

# The leader keeps the lock of a mount whose session has expired.
mkdir expired
dfs touch /expired-lock
dfs -q mount --pid-file expired.pid expired
exec 3<expired/expired-lock
flock 3
prints 'flock write' dfs locks
# shellcheck disable=SC2046
kill -KILL "$(cat expired.pid)" $(pgrep -P "$(cat expired.pid)")
exec 3<&-
umount --lazy expired
eventually grep 'session expired' dfs-data/nn1.log

dfs config set compress-after 1s
for file in /text /teams/vision/text; do text $file | dfs put - $file; done
has_compressed_both() { test "$(compressed_replicas)" -ge 4; }
eventually has_compressed_both
dfs config set compress-after off
for config in cluster group1; do dfs --cluster dfs-data/$config.toml namenode purge-log; done
dfs fsck
dfs -q down
start_cluster
kill "$(cat dfs-data/gw1.pid)"

# Frequent syncs start a session journal. The files that are synced while the namenode is stopped exist only in it.
mkdir mnt
dfs -q mount --pid-file mount.pid mnt
mkdir mnt/journaled
(
    cd mnt/journaled
    for number in {1..40}; do echo "early $number" | dd status=none conv=fsync of="early-$number"; done
    kill -STOP "$(cat /run/dfs-data/nn1.pid)"
    for number in {1..3}; do echo "late $number" | timeout 5 dd status=none conv=fsync of="late-$number"; done
)
# shellcheck disable=SC2046
kill -KILL "$(cat mount.pid)" $(pgrep -P "$(cat mount.pid)") "$(cat dfs-data/nn1.pid)"
umount --lazy mnt
dfs -q down

# These have the paths of the recording machine.
rm -f dfs-data/{*.start,*.log,*.pid,up.lock}
find dfs-data -name 'LOG' -delete -o -name 'LOG.old*' -delete
tar --sparse --numeric-owner -czf "$archive" dfs-data s3-key expected
