# A machine that was left out of a metadata restore boots again.
# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
is_running() { test -e "/run/services/dfs-$1.pid"; }

dfs -q cluster new 10.0.0.{1..3} >/dev/null
invite cluster invite
join_all /mnt
dfs cluster form
dfs put /etc/passwd /file
dfs wait-healthy
dfs backup create backups
crash nn{1..3} dn3
invite cluster restore backups --without 10.0.0.3
# The command then waits for the report of dn3.
joins=()
for n in 1 2; do
    join_on 10.0.0.$n /mnt &
    joins+=($!)
done
for process in "${joins[@]}"; do wait "$process"; done
eventually grep -q 'Waiting for the datanodes' "$SITE/invited"
kill -KILL "$inviter" || true
eventually prints 'reports of dn3$' dfs safe-mode
dfs safe-mode leave --force

echo "== The old namenode stops, and the restored ones keep serving (at $SECONDS s)"
ssh 10.0.0.3 systemctl start dfs-dn3
ssh 10.0.0.3 systemctl start dfs-nn3 || true
has_one_stopped() { ! is_running nn1 || ! is_running nn2 || ! is_running nn3; }
eventually has_one_stopped
is_running nn1
is_running nn2
grep 'nn3 is from before a restore' "$SITE/logs/dfs-nn3"
dfs put /etc/passwd /new
dfs cat /file | cmp - /etc/passwd
for node in nn3 dn3; do eventually prints "$node cannot rejoin, because a restore left it out" dfs status; done
dfs status >status
refused 1 '' grep -E 'systemctl (re)?start|namenode recover' status
mkdir elsewhere
dfs -q cluster key --read-only reader >/dev/null
cp -r dfs-data/reader elsewhere
eventually prints 'dn3 .*does not help if a restore left it out' dfs --cluster elsewhere/reader/cluster.toml status

echo "== The datanode returns once it is confirmed (at $SECONDS s)"
dfs cluster confirm dn3
eventually prints 'dn3 .*live' dfs datanode list

echo "== A read-only key is not told to start a revoked datanode (at $SECONDS s)"
dfs cluster revoke dn3 --force
eventually prints 'dn3 cannot rejoin, because its key is revoked' dfs --cluster dfs-data/reader/cluster.toml status
