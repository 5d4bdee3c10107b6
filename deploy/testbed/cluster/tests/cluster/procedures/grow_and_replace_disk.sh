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
has_one_volume() { [ "$(dfs volume list dn1 | grep -c '^dn1')" = 1 ]; }
eventually has_one_volume
await_load

# The only disk fails, and the machine is restarted with a new one.
ssh 10.0.0.1 umount --lazy /mnt/disk1
eventually prints failed dfs volume list dn1
ssh 10.0.0.1 'systemctl stop dfs-dn1 && mount -t tmpfs -o size=1G,mode=755 disk /mnt/disk1 && systemctl start dfs-dn1'
await_load
follow "Replace a failed disk"
prints 'in use' dfs volume list dn1
check_nothing_lost
dfs status --check
