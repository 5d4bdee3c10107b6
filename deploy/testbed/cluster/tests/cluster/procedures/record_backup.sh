# Records a repository as the fixture $1. See deploy/testbed/fixtures/README.md.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
# shellcheck source=backed_up.sh
. "$HERE/backed_up.sh"
PATH=/run/program:$PATH
test ! -e "$1"

# Encrypted data does not compress.
random() { head -c $(($1 < 5000 ? $1 : 5000)) /dev/urandom; }

# The metadata has the mount point.
mnt=/run/mnt
dfs -q up --namenodes 1 --datanodes 3 --replication 2 --groups 2 --mount $mnt
dfs junction add /junction --group 1
echo in group 1 >$mnt/junction/file
fill 2+1
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
dfs backup full init offsite.toml
dfs backup full create offsite.toml
echo increment >$mnt/team/later
dfs backup full create offsite.toml --keep 1
remember
dfs -q down
# These have the paths of the recording machine.
rm dfs-data/*.start
dfs backup full save-keys offsite.toml dfs-data
cp dfs-data/pki/ca.pem expected
tar --acls --xattrs --sparse --numeric-owner -czf "$1" offsite offsite.toml key expected
