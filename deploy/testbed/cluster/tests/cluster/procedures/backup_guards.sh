# What keeps a repository usable: a complete, intact and current copy of the keys, and removal from a full disk.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

full() { dfs backup full "$1" offsite.toml "${@:2}"; }

mkdir offsite vault
mount -t tmpfs -o size=4M tmpfs offsite
mount -t tmpfs tmpfs vault
dfs -q up --namenodes 1 --datanodes 1 --replication 1
echo content | dfs -q put - /file
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
full init
name=$(full create)
refused 0 'store it with' full verify

echo "== The copy has keys behind links and on other disks, but no mounted cluster and no linked key of the authority"
mv dfs-data/pki vault
ln -s "$SITE/vault/pki" dfs-data/pki
mkdir dfs-data/mnt
dfs -q mount dfs-data/mnt
full save-keys dfs-data
dfs -q umount dfs-data/mnt
full restore-keys -i key linked
test ! -L linked/pki
# The cluster is running, so its nodes keep their keys.
cmp {dfs-data,linked}/dn1/dn1.key
diff -r vault/pki linked/pki
test ! -e linked/mnt/file
mv vault/pki/ca.key vault
ln -s ../ca.key vault/pki/ca.key
refused 0 'lacks pki/ca.key' full save-keys dfs-data
refused 0 'no usable pki.ca.key' full restore-keys -i key offline
test ! -e offline/pki/ca.key
mv vault/ca.key vault/pki

echo "== A damaged copy"
copies=(offsite/keys/*)
printf damage | dd status=none conv=notrunc bs=1 seek=900 of="${copies[-1]}"
refused 6 'directory is damaged' full verify
refused 6 'directory is damaged' full verify -i key
refused 6 'directory is damaged' full create
truncate -s 900 "${copies[-1]}"
refused 6 'directory is damaged' full verify --quick
refused 6 'previous copy' full restore-keys -i key previous
rm "${copies[-1]}"
full restore-keys -i key previous

echo "== A copy from before a new authority"
dfs -q cluster rotate-ca offline --accept-outage
dfs -q down
dfs -q up
for verb in create verify; do refused 0 'retired certificate authority' full $verb; done
full save-keys dfs-data
full create 2>said
refused 1 '' grep warning said

echo "== A store that knows the recipients cannot replace the repository"
sed '/^signing_secret/d; s/offsite/forged/' offsite.toml >forged.toml
dfs backup full init forged.toml
dfs backup full create forged.toml
sed s/offsite/forged/ offsite.toml >reader.toml
refused 1 'signing_secret.* differs' dfs backup full extract reader.toml -i key /file wrong
cp forged/backups/* offsite/backups
refused 3 'no complete backup' full verify "$(basename forged/backups/* | cut -d_ -f1)"
rm -r forged
# Without a file to which it can add the secret, `init` writes the older format.
public() { sed "/^signing_secret/d; s,offsite,$SITE/$1," offsite.toml; }
refused 0 'can forge' dfs backup full init <(public forged)
refused 0 'can forge' dfs backup full create <(public forged)
refused 1 'signing_secret.* differs' dfs backup full verify reader.toml
public offsite >public.toml
refused 1 'already a repository' dfs backup full init public.toml
refused 0 'not checked' dfs backup full list public.toml
refused 1 'needs its .signing_secret' dfs backup full create public.toml
echo 'signing_secret = "short"' >>public.toml
refused 2 'at least 32' dfs backup full list public.toml

echo "== A copy from before a new datanode"
dfs -q up --datanodes 2
for verb in create verify; do refused 0 'lack dn2,.*save-keys' full $verb; done

echo "== A full disk"
refused 1 'No space' cp /dev/zero offsite/filler
TMPDIR=$SITE/offsite full extract -i key /file extracted 2>said || true
test "$(grep -o 'No space' said | wc -l)" = 1
full remove "$name"
full verify -i key
dfs -q down
