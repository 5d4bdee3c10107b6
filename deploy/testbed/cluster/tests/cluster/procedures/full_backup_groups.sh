# A full backup of the metadata groups 0 and 2, its restore by hand, and the confirmation of keys.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

full() { dfs backup full "$1" offsite.toml "${@:2}"; }
put() { echo "$2" | dfs -q put - "$1"; }
restore() { full restore "$name" -i key "--$1" "dfs-data/$2/$1.toml" "${@:3}"; }
# The holder keeps its key when the site is lost, and can also address group 2 directly.
new_key() {
    dfs -q cluster key "$@" >/dev/null
    cp -r "dfs-data/$1" .
    sed "s,pki/admin,client,; s,pki/,," dfs-data/group2.toml >"$1/group2.toml"
}
as() { dfs --cluster "$1/cluster.toml" "${@:2}"; }
is_disabled() { for file in cluster group2; do refused 4 'dfs cluster confirm' dfs --cluster "$1/$file.toml" ls /; done; }

dfs -q up --namenodes 1 --datanodes 1 --replication 1 --groups 2
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
full init
full save-keys dfs-data
full create
dfs -q group add
dfs -q group remove 1
dfs trash keep 1h --min-age 0
dfs mkdir /teams
dfs junction add /teams/j --group 2
put /teams/above above
put /teams/j/file first
dfs -q snapshot create spanning --dir /teams
dfs -q snapshot create own --dir /teams/j
dfs -q rm /teams/j/file
new_key laptop
new_key stolen --admin
new_key member --user 62000:62000 --groups 62001

echo "== Backups are incremental in each group, and name the nodes that the saved keys lack"
refused 0 'lack nn1-g2,.*save-keys' full create
full save-keys dfs-data
put /teams/j/file second
prints '"metadata_groups":\[0,2\].*"uploaded_bytes":7\b' full create --json --keep 1
name=$(full list | awk 'END { print $1 }')
test "$(dfs backup list 2>&1 | grep -c 'there are no backups')" = 2
prints 'must cover all' dfs --cluster dfs-data/group2.toml backup full create offsite.toml
new_key newer
restricted=$(dfs cluster key restricted --read-only | sed -n 's/^Its ID is \(.*\)\.$/\1/p')
for key in stolen newer; do dfs cluster revoke $key; done
dfs -q down
rm -r dfs-data

echo "== Without a cluster"
full prune
full verify -i key
part=$(find offsite/metadata -name '*-g2_*')
mv "$part" absent
refused 6 'is missing' full verify --quick
mv absent "$part"
full extract -i key /teams teams
full extract -i key /teams/.snapshots/spanning spanning
full extract -i key /teams/j/.snapshots/own own
full extract -i key /.trash/@2 trash
test "$(cat teams/above teams/j/file spanning/j/file own/file | xargs)" = 'above second first first'
grep -rqx first trash

echo "== The restore"
full restore-keys -i key dfs-data
refused 0 'metadata groups 0, 2' restore namenode nn1
refused 0 'dfs cluster confirm' restore namenode nn1-g2
restore datanode dn1
dfs -q up
dfs safe-mode wait
test "$(dfs cat /teams/{above,j/file,.snapshots/spanning/j/file} | xargs)" = 'above second first'

echo "== Only confirmed and new keys work"
is_disabled laptop
prints 'laptop .* disabled' dfs cluster keys
refused 4 'disabled this key' as stolen cluster confirm stolen
refused 2 'no key has the name' dfs cluster confirm unknown
refused 0 'no record of its restrictions' dfs cluster confirm laptop "$restricted"
prints '^second' as laptop cat /teams/j/file
refused 4 'does not allow' as laptop cluster confirm --all
for file in cluster group2; do dfs --cluster dfs-data/$file.toml safe-mode leave; done
for key in stolen newer; do is_disabled $key; done
new_key fresh
echo third | as fresh -q put - /teams/j/new
dfs cluster revoke stolen
refused 2 'is revoked' dfs cluster confirm stolen
dfs cluster confirm --all
prints '^third' as newer cat /teams/j/new
prints '^third' as member cat /teams/j/new
dfs setfacl -m g:62001:- /teams/above
refused 4 denied as member cat /teams/above
refused 4 revoked as stolen ls /
dfs fsck
prints '"uploaded_bytes":6\b' full create --json
dfs -q down
