# After each kind of restore, the cluster refuses the old keys of nodes, and accepts current, confirmed and new ones.
# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
# shellcheck source=node_keys.sh
. "$HERE/node_keys.sh"

full() { dfs backup full "$1" offsite.toml "${@:2}"; }
reinstall() { ssh "$1" 'rm -rf /var/lib/dfs /etc/systemd/system/dfs-*'; }

dfs_and_install cluster new --replication 1 10.0.0.{1,2} 2>/dev/null
dfs cluster form
dfs put /etc/passwd /file
dfs -q cluster key laptop >/dev/null
cp -r dfs-data/laptop .
printf 'location = "%s"\nrecipients = ["%s"]\n' "$PWD/offsite" "$(dfs -q backup full keygen key)" >offsite.toml
full init
full save-keys dfs-data
full create
name=$(full list | awk 'END { print $1 }')
keep 10.0.0.1 dn1 first-dn1
keep 10.0.0.1 nn1 first-nn1
keep 10.0.0.2 dn2 revoked-dn2
dfs cluster revoke dn2 --force
eventually prints 'dn2 cannot rejoin, because its key is revoked' dfs status
prints 'dfs datanode remove dn2' dfs doctor

echo "== A full restore by hand, with the saved keys (at $SECONDS s)"
crash nn1 dn1 dn2
full restore-keys -i key --keep-keys kept
cmp {dfs-data,kept}/10.0.0.1/dn1/dn1.key
refused 0 'have new keys' full restore-keys -i key unused
home=$SITE/machines/10.0.0.1/lib/dfs
rm -r "$home"/{nn1,dn1}/data
dn2=$(sed -n 's/^node = //p' dfs-data/10.0.0.2/dn2/datanode.toml)
refused 1 'use .dfs cluster restore' script -qec \
    "dfs backup full restore offsite.toml $name -i key --namenode $home/nn1/namenode.toml" /dev/null <<<n
test ! -e "$home/nn1/data"
full restore "$name" -i key --without "$dn2" --namenode "$home/nn1/namenode.toml"
full restore "$name" -i key --without "$dn2" --datanode "$home/dn1/datanode.toml"
ssh 10.0.0.1 systemctl start dfs-nn1 dfs-dn1
dfs safe-mode wait
dfs cluster confirm --all
is_disabled revoked-dn2
for command in renew 'confirm dn1' 'rotate-ca begin'; do
    # shellcheck disable=SC2086
    refused 1 'may not be using the key' dfs --cluster unused/cluster.toml cluster $command
done
# A renewal does not enable a key.
dfs cluster renew dn2
prints 'dn2 .* disabled' dfs cluster keys --all
dfs cluster confirm dn2
is_enabled revoked-dn2
dfs safe-mode leave
dfs backup create early-backups

echo "== A full restore with new keys (at $SECONDS s)"
crash nn1 dn1
reinstall 10.0.0.1
rm -r dfs-data
invite cluster restore offsite.toml -i key --without 10.0.0.2
join_all /mnt
for copy in first-nn1 first-dn1 revoked-dn2; do is_disabled $copy; done
dfs safe-mode leave
dfs_and_install cluster add 10.0.0.3 2>/dev/null
eventually prints 'dn3 .*live' dfs datanode list

echo "== A metadata restore with new keys (at $SECONDS s)"
dfs backup create backups
for node in nn1 dn1; do keep 10.0.0.1 $node second-$node; done
is_enabled second-dn1
crash nn1 dn1
reinstall 10.0.0.1
invite cluster restore backups
join_all /mnt
for copy in {first,second}-{nn1,dn1}; do is_disabled $copy; done
dfs safe-mode leave
dfs cat /file | cmp - /etc/passwd

echo "== A metadata restore from before the other restores enables no key (at $SECONDS s)"
crash nn1
invite cluster restore early-backups --before-full-restore
join_all /mnt
prints 'has disabled this key' dfs --cluster laptop/cluster.toml ls /
for copy in revoked-dn2 {first,second}-dn1; do is_disabled $copy; done
dfs cluster confirm laptop
prints '^file' dfs --cluster laptop/cluster.toml ls /

echo "== A backup from before a full restore needs --discard-newer (at $SECONDS s)"
dfs safe-mode wait
refused 1 'predates a full restore' dfs cluster restore early-backups
refused 1 'predates a full restore' dfs safe-mode leave
refused 1 'predates a full restore' dfs safe-mode leave --force
prints 'safe mode is on' dfs safe-mode
prints 'predates a full restore' dfs safe-mode
dfs cat /file | cmp - /etc/passwd
eventually dfs safe-mode leave --discard-newer
dfs cat /file | cmp - /etc/passwd
