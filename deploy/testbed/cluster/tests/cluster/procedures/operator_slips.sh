# An operator's usual slips while a cluster grows, and while it is restored.
# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
reinstall() { for n in 1 2; do ssh 10.0.0.$n 'rm -r /var/lib/dfs /etc/systemd/system/dfs-*'; done; }
mount_disk() { ssh "$1" 'mkdir -p /mnt/disk && mount -t tmpfs -o size=1G,mode=755 disk /mnt/disk'; }
has_chunk() { test -n "$(ssh "$1" "find /mnt/disk -name '*.chunk'")"; }
has_all_files() { dfs cat /1 /2 | cmp - <(cat files/1 files/2); }
interrupt() { kill -KILL "$inviter" && ! wait "$inviter"; }
invited() { tokens | cut -d' ' -f1 | xargs; }

dfs -q cluster new --replication 1 10.0.0.1 10.0.0.2 >/dev/null
invite cluster invite

echo "== A disk that is not mounted (at $SECONDS s)"
# The machines' directories are on the file system of the test.
if [ "$(stat -c %d "$SITE")" = "$(stat -c %d /)" ]; then
    ssh 10.0.0.1 mkdir /mnt/disk
    refused 2 'no disk is mounted at /mnt/disk' join_on 10.0.0.1 /mnt/disk
    ssh 10.0.0.1 test ! -e /var/lib/dfs
fi

echo "== Installation (at $SECONDS s)"
for n in 1 2; do mount_disk 10.0.0.$n; done
join_all /mnt/disk
dfs cluster form
mkdir files
# A datanode in maintenance gets no new chunks, so each one gets a file.
for n in 1 2; do
    head -c 100000 /dev/urandom >files/$n
    dfs -q datanode maintenance dn$n
    dfs -q put files/$n /
    dfs -q datanode recommission dn$n
done
for n in 1 2; do has_chunk 10.0.0.$n; done
dfs backup create backups

echo "== A mistyped address (at $SECONDS s)"
dfs -q cluster add 10.0.0.22 >/dev/null
refused 0 'nothing was changed' dfs datanode remove dn3 --dry-run
refused 0 'dn3 .* is withdrawn' dfs datanode remove 10.0.0.22
refused 3 'no such datanode' dfs datanode remove dn9
refused 2 'no node to invite' dfs cluster invite
refused 0 '2 datanodes are ready' dfs cluster form
eventually prints 'all 3 nodes respond' dfs doctor

echo "== The namenode stops (at $SECONDS s)"
dfs -q cluster add 10.0.0.23 >/dev/null
crash nn1 dn1 dn2

echo "== An invitation without a leader (at $SECONDS s)"
refused 5 'no leader can confirm that these nodes are new: dn4' dfs cluster invite --valid-for 1s

echo "== A second join, with a disk mounted over the volume (at $SECONDS s)"
invite cluster invite 10.0.0.1 10.0.0.23 --assume-new
mount_disk 10.0.0.1
refused 1 'contents are gone' join_on 10.0.0.1 /mnt/disk
ssh 10.0.0.1 umount /mnt/disk
interrupt

echo "== A metadata restore onto reinstalled machines (at $SECONDS s)"
reinstall
invite cluster restore backups
refused 2 'found no data of dn1' join_on 10.0.0.1 ''
test "$(printed_command 10.0.0.1)" = 'dfs join - /mnt/disk'
join_on 10.0.0.1
eventually grep "Waiting for the datanodes' reports" "$SITE/invited"
eventually prints 'safe mode is on' dfs safe-mode
interrupt
invite cluster restore backups --reinstalled 10.0.0.2
test "$(invited)" = 10.0.0.2
join_on 10.0.0.2 --without-data
wait "$inviter" && code=0 || code=$?
cat "$SITE/invited"
test "$code" = 1
grep -q 'the datanodes lack [0-9]* chunk' "$SITE/invited"
ssh 10.0.0.2 chown -R dfs: /mnt/disk/dfs
dfs volume add dn2 /mnt/disk/dfs
eventually dfs cluster restore backups
has_all_files
eventually dfs safe-mode leave

echo "== A full restore with keys that were saved before the cluster grew (at $SECONDS s)"
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen backup.key)" >offsite.toml
dfs backup full init offsite.toml
dfs backup full save-keys offsite.toml dfs-data
dfs -q cluster add --namenode 10.0.0.2 >/dev/null
invite cluster invite 10.0.0.2
join_all
dfs namenode add nn2 10.0.0.2:8020 10.0.0.2:8030 --id 2
dfs backup full create offsite.toml
crash nn1 nn2 dn1 dn2
reinstall
rm -r dfs-data
refused 2 'nn2 at 10.0.0.2' dfs cluster restore offsite.toml -i backup.key --valid-for 1s
invite cluster restore offsite.toml -i backup.key --alone
grep -q 'nn2 is not restored' "$SITE/invited"
test "$(invited)" = '10.0.0.1 10.0.0.2'
refused 1 'rename /mnt/disk/dfs' join_on 10.0.0.1
for n in 1 2; do ssh 10.0.0.$n mv /mnt/disk/dfs /mnt/disk/old; done
join_all
has_all_files
prints /mnt/disk/dfs dfs volume list dn2
