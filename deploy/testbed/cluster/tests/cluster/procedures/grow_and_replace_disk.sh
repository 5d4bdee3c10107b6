# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
install_cluster
start_load

follow "Add a machine"
prints '5/5 live' dfs status

ssh 10.0.0.1 'mkdir /mnt/disk1 && mount -t tmpfs -o size=1G,mode=755 disk /mnt/disk1'
refused 3 'does not exist' dfs volume add dn1 /mnt/disk1/typo
refused 4 'chown -R dfs:' dfs volume add dn1 /mnt/disk1
ssh 10.0.0.2 install -d -o dfs /mnt/unmounted
prints 'same file system' dfs volume add dn2 /mnt/unmounted
follow "Add or drain a disk"
# The list comes from the last heartbeat, so it can still show the old volume alone.
has_only_disk1() { [ "$(dfs --json volume list dn1 | jq -r '.volumes[].path')" = /mnt/disk1/dfs ]; }
eventually has_only_disk1
await_load

# The datanode no longer uses the system disk. The machines' directories are on the file system of the test.
ssh 10.0.0.1 install -d -o dfs /mnt/disk2
if [ "$(stat -c %d "$SITE")" = "$(stat -c %d /)" ]; then
    refused 2 'no disk is mounted at /mnt/disk2' dfs volume add dn1 /mnt/disk2
    has_only_disk1
fi
dfs volume add dn1 /mnt/disk2 --system-disk
eventually prints /mnt/disk2 dfs volume list dn1
dfs volume drain dn1 /mnt/disk2
eventually has_only_disk1

# The only disk fails, and the machine is restarted with a new one.
ssh 10.0.0.1 umount --lazy /mnt/disk1
eventually prints failed dfs volume list dn1
if [ "$(stat -c %d "$SITE")" = "$(stat -c %d /)" ]; then
    ssh 10.0.0.1 install -d -o dfs /mnt/disk1/dfs
    refused 1 'no disk is mounted' dfs volume replace dn1 /mnt/disk1/dfs --accept-loss
fi
ssh 10.0.0.1 'systemctl stop dfs-dn1 && mount -t tmpfs -o size=1G,mode=755 disk /mnt/disk1 && systemctl start dfs-dn1'
await_load
follow "Replace a failed disk"
prints 'in use' dfs volume list dn1
check_nothing_lost
dfs status --check
