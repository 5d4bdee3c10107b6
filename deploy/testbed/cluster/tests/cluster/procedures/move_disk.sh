# A machine dies, and its disk has the only replicas of some files.
# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
dfs mkdir /single
dfs policy set /single --replication 1
mkdir single
volume=$SITE/machines/10.0.0.2/lib/dfs/dn2/data/volume1
head -c 100000 /dev/urandom >single/file
for node in dn1 dn3 dn4; do dfs datanode maintenance $node; done
dfs -q put single/file /single/
for node in dn1 dn3 dn4; do dfs datanode recommission $node; done
test -n "$(find "$volume/chunks" -type f)"
start_load

crash dn2
eventually prints 'move them to another datanode' env COLUMNS=300 dfs datanode remove dn2
# The user of the dead machine had another ID.
mkdir "$SITE/machines/10.0.0.3/mnt/moved"
mv "$volume" "$SITE/machines/10.0.0.3/mnt/moved/dfs"
chown -R 4242 "$SITE/machines/10.0.0.3/mnt/moved/dfs"
refused 1 'keep its contents' dfs volume add dn3 /mnt/moved
refused 4 'chown -R' dfs volume add dn3 /mnt/moved/dfs
follow "Move a disk to another datanode"
check_nothing_lost
dfs -q get /single "$SITE/copy/"
diff -r single "$SITE/copy/single"
eventually dfs status --check
