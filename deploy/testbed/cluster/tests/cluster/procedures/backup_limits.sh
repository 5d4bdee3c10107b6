# A repository on a small disk, continued and deep extractions, and the settings of a directory that undo creates.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

full() { dfs backup full "$1" offsite.toml "${@:2}"; }
add() { head -c "$2" /dev/urandom | dfs -q put - "$1"; }
used_mib() { du -sm offsite | cut -f1; }
pieces() { find offsite/data -name '*-full-*' ! -name '*#*' | sort; }
# The first six uploads run in parallel, and fit beside the first backup.
overflow() {
    for n in {1..7}; do add "/large$n" 1700K; done
    refused 1 'No space' full create --keep 1
}

mkdir offsite
mount -t tmpfs -o size=12M tmpfs offsite
dfs -q up --namenodes 1 --datanodes 1 --replication 1 --mount mnt
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
full init

echo "== A run deletes the leftovers that it cannot use, also if not even its metadata fits"
add /first 1M
full create
overflow
pieces >uploaded
refused 1 'No space' full create --keep 1
test -z "$(pieces | comm -13 - uploaded)"
test "$(find offsite/metadata -type f | wc -l)" = 2
refused 1 'No space' cp /dev/zero offsite/filler
dfs rm /large{1..7}
add /second 2M
full create --keep 1
rm offsite/filler

echo "== prune keeps the backups"
overflow
full prune
test "$(used_mib)" = 4
full verify -i key
dfs rm /large{1..7}

echo "== A killed extraction leaves no temporary file"
mkdir scratch killed
TMPDIR=$PWD/scratch dfs backup full extract offsite.toml -i key /second killed/file --bwlimit 100K &
eventually prints "$PWD/scratch/" ls -l "/proc/$!/fd"
kill -KILL $!
wait $! || true
test -z "$(ls -A scratch)"

echo "== A continued extraction links to either name of a file"
mkdir -p mnt/t/{a,b} mnt/deep
for n in {1..12}; do
    echo "$n" >"mnt/t/a/$n"
    ln "mnt/t/a/$n" mnt/t/b/
done
python3 - <<'END'
import os
os.chdir("mnt/deep")
for _ in range(40):
    os.mkdir("d" * 250)
    os.chdir("d" * 250)
with open("file", "w") as file:
    file.write("bottom")
os.setxattr("file", "user.note", b"kept")
os.link("file", "link")
os.symlink("file", "symlink")
os.mkfifo("fifo")
END
full create
full extract -i key /t/. x
rm x/a/{1..3} x/b/{4..6} x/{a,b}/{7..9}
full extract -i key /t/. x -n
test -z "$(rsync -naHci mnt/t/ x/)"

echo "== Paths of 10,000 bytes"
describe() { find "$1" -printf '%P %y %m %T@ %l\n' -type f -printf '%n\n' -execdir cksum {} ';' | sort; }
full extract -i key /deep/. deep
cmp <(describe mnt/deep) <(describe deep)
dfs -q put -a deep /deep-again
cmp <(describe mnt/deep) <(describe mnt/deep-again)

echo "== undo returns the schedule and the quota of a directory in the trash"
dfs trash keep 1d --min-age 0
dfs quota set /t --bytes 7M
dfs snapshot schedule /t --hourly 3
eventually prints auto- dfs snapshot list /t
rm -r mnt/t
sync mnt
dfs undo /t --to 0s
prints '"hourly":3' dfs --json snapshot schedule /t
prints 7340032 dfs --json quota get /t
dfs -q down
