# Sourced by history.rs, with `set -e`, an administrator's DFS_CLUSTER and a mount at $mnt.

source "${BASH_SOURCE%/*}/assertions.sh"
job() { dfs --cluster "$(dirname "$DFS_CLUSTER")/job/cluster.toml" "$@"; }
as() { (cd "$mnt" && setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"); }
conflicts() { dfs --json undo "$@" | jq -r 'select(.conflict) | .conflict + " " + .path' | xargs; }
# Creates a tree with the snapshot `good`.
begin() {
    mkdir -p "$mnt/$1/sub"
    for file in a b sub/c; do echo "$file" > "$mnt/$1/$file"; done
    chmod -R a+rwX "$mnt/$1"
    dfs snapshot create good --dir "/$1"
}
dfs cluster key job

echo "== Bad locks"
begin locks
lock() { dfs snapshot lock good --dir /locks "$@"; }
fails "in the future" lock --until 2001-01-01
fails "in the future" lock --for 0s
fails "write a time" lock --until soon
fails "retention-max-days" lock --for 2y
fails "--yes" lock --for 1d --mode compliance
fails "administrator's key" job snapshot lock good --dir /locks --for 1d
fails "no such hold" dfs snapshot release typo good --dir /locks
fails "no schedule" dfs snapshot schedule /locks --lock-for 1d
end=$(date -u -d '2 days' +%FT%H:%M:00Z)
for _ in 1 2; do equal "$(lock --until "$end" --mode compliance --yes --json | jq -r .locked_until)" "$end"; done
fails "only be extended" lock --for 1d --yes
fails "only be extended" lock --for 3d --mode governance
fails "only be extended" dfs snapshot unlock good --dir /locks
fails "compliance locks" dfs cluster revoke dn1 --force

echo "== --keep skips a held snapshot, and a schedule locks its first one"
old=daily-2001-01-01T00.00.00Z
dfs snapshot create $old
dfs snapshot hold audit $old
warns "stays: hold audit" dfs snapshot create daily --keep 1
dfs snapshot schedule /locks/sub --daily 1 --lock-for 2d
equal "$(dfs --json snapshot schedule /locks/sub --daily 2 | jq .lock_for_s)" 172800
until dfs snapshot list | grep auto-; do sleep 0.2; done
equal "$(dfs --json snapshot schedule /locks/sub --lock-for 0s | jq .lock_for_s)" null
dfs snapshot list | grep "auto-.*governance lock until"

echo "== A feed that is off, too short or interrupted"
fails "feed is off" dfs blame /locks
dfs config set change-feed-hours 1
job rm /locks/a
fails "does not reach back" dfs undo /locks --snapshot good --by job
begin gap
dfs config set change-feed-hours off
dfs config set change-feed-hours 1
job rm /gap/a
fails "does not reach back" dfs undo /gap --snapshot good --by job
equal "$(ls "$mnt/gap/.snapshots")" good
fails "does not allow" job blame /gap
fails "no such file" dfs blame /typo
fails "session:N" dfs blame /gap --by rack:1

echo "== A removed top, with another client's work in it"
begin top
echo more | tee -a "$mnt/top/a" > "$mnt/top/sub/new"
rm "$mnt/top/b"
job rm -r /top
equal "$(dfs --json blame /top/sub/c | jq -r '[.change, .path, .key_name, .host] | join(" ")' | tail -1)" "removed /top job $(uname -n)"
fails "has that author" dfs undo /top --snapshot good --by typo
equal "$(conflicts /top --snapshot good --by job)" "lost /top/a lost /top/sub/new"
equal "$(cd "$mnt/top" && find . -type f | sort | xargs)" "./a ./sub/c"

echo "== Files do not return into a directory with other permissions, and a moved file is not removed"
begin again
job rm -r /again/sub
job mv /gap/b /again/moved
mkdir "$mnt/again/sub"
equal "$(conflicts /again --snapshot good --by job)" "kept /again/moved kept /again/sub kept /again/sub/c"
chmod 777 "$mnt/again/sub"
equal "$(conflicts /again --snapshot good --by job)" "kept /again/moved"
equal "$(cat "$mnt"/again/{moved,sub/c} | xargs)" "b sub/c"

echo "== A directory that protects another client's work stays closed"
mkdir -p "$mnt"/closed/{moved,unused,vault}
begin closed
chmod 700 "$mnt/closed/vault"
job chmod 700 /closed/{sub,unused}
job mv /closed/moved /closed/vault/moved
touch "$mnt"/closed/{sub,vault/moved}/secret
equal "$(conflicts /closed --snapshot good --by job)" "kept /closed/sub kept /closed/vault/moved"
equal "$(stat -c %a "$mnt"/closed/{sub,unused} | xargs)" "700 777"

echo "== An undo that stops half way continues"
begin half
job rm -r /half/{a,b,sub}
dfs quota set /half --files 2
fails "repeat the command" dfs undo /half --snapshot good --by job
dfs quota set /half --files 100
equal "$(conflicts /half --snapshot good --by job)" ""
equal "$(dfs -q snapshot restore good /half --dry-run)" ""

echo "== An undo for another client keeps the file that the first one has restored"
as 1000 sh -c 'echo more >> half/a'
fails "reverted nothing, and left" dfs undo /half --snapshot good --by user:1000
equal "$(xargs < "$mnt/half/a")" "a more"

echo "== Two users of one mount"
begin users
as 1000 rm -r users/sub
as 2000 rm users/a
as 2000 sh -c 'echo more >> users/b'
as 1000 sh -c 'echo mine > users/new; mkdir users/own; for n in $(seq 20); do dd of=users/own/f conv=fsync status=none < users/b; done'
equal "$(conflicts /users --to 0s --by user:1000)" ""
equal "$(cd "$mnt/users" && find . -type f | sort | xargs cat | xargs)" "b more sub/c"

begin writers
as 1000 sh -c 'echo garbage > writers/a; echo garbage >> writers/sub/c; echo garbage >> writers/b'
as 2000 sh -c 'echo more >> writers/b'
# One commit has the writes of both users.
{ echo first; as 1000 sh -c 'echo second >> writers/sub/c'; } >> "$mnt/writers/sub/c"
equal "$(conflicts /writers --to 0s --by user:1000)" "kept /writers/b kept /writers/sub/c"
equal "$(cat "$mnt/writers/a")" a

echo "== An undo without changes names its snapshot"
begin files
warns "snapshot good" dfs undo /files --to 0s

echo "== Bad locks on files"
retain() { dfs retain lock --for 1d "$@"; }
fails "add -R" retain /files
fails "in the future" dfs retain lock /files/a --until 2001-01-01
fails "retention-max-days" dfs retain lock /files/a --for 2y
fails "--yes" retain /files/a --mode compliance
fails "administrator's key" job retain lock /files/a --for 1d
fails "no such hold" dfs retain release typo -R /files
fails "has the file open" retain /files/a 7>> "$mnt/files/a"
ln "$mnt/files/a" "$mnt/files/link"
fails "hard links" retain /files/a
rm "$mnt/files/link"

echo "== A mount that holds the directories cannot change a locked file or its path"
mkdir -p "$mnt/held/sub"
echo kept > "$mnt/held/sub/file"
retain -R /held --mode compliance --yes
fails "only be extended" dfs retain lock /held/sub/file --for 1h --yes
fails "only be extended" dfs retain unlock -R /held
for change in "mv sub moved" "mv sub/file sub/moved" "rm sub/file" "tee sub/file" "chmod 0 sub/file" "rm -r sub"; do
    (cd "$mnt/held" && touch {.,sub}/n{1..40} && rm {.,sub}/n{1..40} && fails "not permitted" $change < /dev/null)
done
fails "lock" dfs rm -r /held
equal "$(dfs cat /held/sub/file) $(dfs --json retain list | jq -r .path)" "kept /held/sub/file"

echo "== A restore fails before its first change, and a selective undo keeps the locked file"
job truncate -s 0 /files/a /files/b
retain /files/b
fails "would change a locked file" dfs snapshot restore good /files
equal "$(cat "$mnt/files/a")" ""
job rm /files/sub/c
equal "$(conflicts /files --snapshot good --by job)" "kept /files/a kept /files/b"
dfs retain unlock /files/b
dfs snapshot restore good /files
equal "$(cat "$mnt"/files/{a,b,sub/c} | xargs)" "a b sub/c"

echo "== A manifest equals the output of b3sum"
mkdir -p "$mnt/names/a"
for name in - a.b a/b 'back\slash' $'new\nline'; do echo "$name" > "$mnt/names/$name"; done
: > "$mnt/names/empty"
ln -s a.b "$mnt/names/link"
dfs snapshot create good --dir /names
wanted=$(cd "$mnt/names" && find . -type f -print0 | LC_ALL=C sort -z | xargs -0 b3sum)
dfs rm -r /names
equal "$(dfs snapshot manifest good /names)" "$wanted"
equal "$(dfs snapshot manifest good /names --digest --verify)" "$(b3sum --no-names <<< "$wanted")"
dfs fsck
