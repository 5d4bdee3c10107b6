# A team's tree, which is also a bucket, moves to group 1 while two mounts write to it. A full backup then restores it.
# shellcheck shell=bash source=sites.sh
. "$(dirname "$0")/sites.sh"

tree=/buckets/bucket
move() { dfs junction move "$tree" --group 1 --leave-history "$@"; }
team() { dfs --cluster dfs-data/audio/cluster.toml "$@"; }
full() { dfs backup full "$1" offsite.toml "${@:2}"; }
has_lines() { test "$(wc -l <"expected/$1/log")" -ge "$2"; }
await_writers() { for dir in a b; do eventually has_lines $dir $(($(wc -l <expected/$dir/log) + 3)); done; }
has_no_stage() { [[ $(dfs ls -a /) != *.dfs-move-* ]]; }
bucket() { s3 GET 'bucket?prefix=report&versions=' && contents_of_versions report && s3 GET 'bucket?tagging='; }
files() { (cd "all$tree/old" && find . -printf '%p %y %m %U %G %n %T@ %l\n' | sort && cat large sparse | cksum); }
check_settings() {
    prints '1073741824' dfs --json quota get $tree
    prints '4321' dfs --json quota report $tree
    prints "$tree/old" dfs policy list
    prints "^$tree +24 " dfs snapshot schedule
    prints '^second' team cat /report
}

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2 --gateway --test-lease-ms=9000
dfs s3 key add >s3-key
# shellcheck source=/dev/null
. ./s3-key
s3 PUT bucket
s3 PUT 'bucket?versioning=' --data-binary '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
s3 PUT 'bucket?tagging=' --data-binary '<Tagging><TagSet><Tag><Key>team</Key><Value>audio</Value></Tag></TagSet></Tagging>'
for text in first second; do s3 PUT bucket/report --data-binary $text; done
dfs mkdir $tree/{a,b,old} /plain /plain/inner
dfs quota set $tree --bytes 1G
dfs quota set $tree --user 1000 --files 4321
dfs policy set $tree/old --replication 1
dfs snapshot schedule $tree --hourly 24
dfs -q cluster key audio --subtree $tree >/dev/null
mkdir -p all team idle expected/{a,b}
dfs mount all
team mount team
dfs mount -o subdir=$tree/old idle
head -c 300000 /dev/urandom >team/old/large
truncate -s 3M team/old/sparse
ln team/old/{large,link}
ln -s large team/old/symlink
chown 1000:1001 team/old/large
dfs snapshot create before --dir $tree

echo "== Refusals change nothing (at $SECONDS s)"
refused 1 'below a quota.*inside an S3 bucket' dfs junction move $tree/old --group 1
refused 3 'no metadata group 2' dfs junction move $tree --group 2
refused 4 'key' team junction move /old --group 1
dfs touch /plain/inner/file
dfs ln /plain/inner/file /plain/link
refused 1 'hard links both inside and outside' dfs junction move /plain/inner --group 1
upload=$(s3 POST 'bucket/large?uploads=' | grep -oP '(?<=<UploadId>)[^<]*')
refused 5 'unfinished multipart uploads' move
s3 DELETE "bucket/large?uploadId=$upload"
eventually refused 0 'quota,.*snapshot schedule' move --dry-run
has_no_stage

echo "== An aborted move leaves nothing (at $SECONDS s)"
dfs junction move /plain --group 1 --copy-only
dfs junction move /plain --abort
has_no_stage

echo "== A killed command and an open file leave the tree in use (at $SECONDS s)"
bucket >bucket.before
files >files.before
exec 3>>team/open
dfs junction move $tree --group 1 --leave-history &
eventually prints mirror-sent dfs snapshot list $tree
kill -KILL $!
wait $! || test $? = 137
refused 5 'is (open in|delegated to) session' move --attempts 1
echo acknowledged >&3
exec 3>&-

echo "== The move (at $SECONDS s)"
touch expected/{a,b}/log
python3 "$HERE/move_writer.py" all$tree/a expected/a &
writers=($!)
python3 "$HERE/move_writer.py" team/b expected/b &
writers+=($!)
await_writers
exec 4<all$tree/old/large
move --attempts 10
await_writers
touch stop
for writer in "${writers[@]}"; do wait "$writer"; done
prints " 1 +ok +$tree\$" dfs junction list
for dir in a b; do diff -r expected/$dir all$tree/$dir; done
prints '^acknowledged$' cat team/open
cmp idle/large all$tree/old/large
refused 1 '' tee -a /proc/self/fd/4 </dev/null
bucket | diff bucket.before -
files | diff files.before -
check_settings
has_no_stage
[[ $(dfs snapshot list) != *mirror-* ]]
refused 0 'is in metadata group 1' move
rm team/old/sparse
dfs snapshot restore before $tree/old/sparse
test -s team/old/sparse
eventually prints Stale stat -L /proc/self/fd/4
refused 1 '' tee -a /proc/self/fd/4 </dev/null
prints 'Stale' flock -n 4
exec 4<&-
for dir in all team idle; do dfs umount $dir; done

echo "== A full backup restores both groups (at $SECONDS s)"
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
full init
full save-keys dfs-data
full create
name=$(full list | awk 'END { print $1 }')
dfs -q down
rm -r dfs-data/{nn1,nn1-g1,dn1}/data
for node in nn1 nn1-g1; do full restore "$name" -i key --namenode dfs-data/$node/namenode.toml; done
full restore "$name" -i key --datanode dfs-data/dn1/datanode.toml
# The gateway needs its key.
refused 1 'only the nodes' dfs up
dfs cluster confirm --all
dfs -q up
dfs safe-mode wait
check_settings
mkdir restored
team -q get /a /b restored/
diff -r expected restored
dfs fsck
dfs -q down
