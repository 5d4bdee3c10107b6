# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
on() { ssh "$1" /run/program/dfs "${@:2}"; }
as_user() { ssh laptop "cd / && HOME=/mnt/home setpriv --reuid 4321 --regid 4321 --clear-groups /run/program/dfs $*"; }
has_no_key() { test -z "$(ssh "$1" "find /var/lib /mnt /etc/dfs -name '*.key' 2>/dev/null || true")"; }
ssh laptop install -d -o 4321 -g 4321 /mnt/home
ssh 10.0.0.1 'for disk in a b; do mkdir /mnt/$disk && mount -t tmpfs -o size=1G,mode=755 disk /mnt/$disk; done'
dfs cluster new --replication 1 10.0.0.1 10.0.0.2
refused 2 'has no machine' dfs cluster invite 10.0.0.3
refused 2 'need --client' dfs cluster invite --read-only

echo "== mistakes leave the token unused"
invite cluster invite
test "$(printed_command 10.0.0.1)" = 'dfs join -'
first=$(token 10.0.0.1)
refused 2 'incomplete or was altered' on 10.0.0.1 join "${first:0:9}x${first:9}"
refused 4 'needs root' as_user join "$first"
refused 3 '/mnt/typo' on 10.0.0.1 join "$first" /mnt/typo
refused 2 'given twice' on 10.0.0.1 join "$first" /mnt/a /mnt/a/
ssh 10.0.0.1 mkdir -p /mnt/used/dfs/thesis
refused 1 'is not empty' on 10.0.0.1 join "$first" /mnt/used
ip address delete 10.0.0.2/32 dev lo
refused 2 'does not have the address 10.0.0.2' on 10.0.0.1 join "$(token 10.0.0.2)"
ip address add 10.0.0.2/32 dev lo
has_no_key 10.0.0.1

echo "== only the machine that has used a token can continue with it"
ssh 10.0.0.1 mount -o remount,ro /usr/local/bin
refused 1 'ead-only file system' on 10.0.0.1 join "$first" /mnt/a /mnt/b
refused 4 'already used' on 10.0.0.3 join "$first"
ssh 10.0.0.1 mount -o remount,rw /usr/local/bin
mkdir -p /run/services
touch /run/services/firewalld.pid
on 10.0.0.1 join "$first" /mnt/a /mnt/b 2>&1 | tee said
rm /run/services/firewalld.pid
test "$(sed -n 's/^firewall-cmd --permanent --add-port=//p' said | sort | xargs)" = '8020/udp 8030/udp 9866/udp'
# A file in sysctl.d would lower higher limits.
ssh 10.0.0.1 'test ! -e /etc/sysctl.d/60-dfs.conf && grep -q rmem_max /etc/systemd/system/dfs-socket-buffers.service'
test "$(grep -c warning said || true)" = 0
refused 4 'already used' on 10.0.0.3 join "$first"
# The machines' directories are on the file system of the test.
if [ "$(stat -c %d "$SITE")" = "$(stat -c %d /)" ]; then expected='warning: .* system disk'; else expected=running; fi
refused 0 "$expected" join_on 10.0.0.2
wait "$inviter"
cat "$SITE/invited"
refused 5 'already used' on 10.0.0.3 join "$first"
dfs cluster form
test "$(dfs volume list dn1 | grep -o '/[^ ]*/[^ ]*' | xargs)" = '/mnt/a/dfs /mnt/b/dfs'
dfs mkdir /pub
dfs put /etc/passwd /pub/file

echo "== a second invitation gives no other machine the same nodes"
invite cluster invite 10.0.0.1
refused 4 'already used, withdrawn or altered' on 10.0.0.3 join "$first"
refused 1 'has joined before' on 10.0.0.3 join "$(token 10.0.0.1)"
join_all

echo "== an expired token leaves no key"
invite cluster invite --client late --valid-for 1s
wait "$inviter" || test $? = 5
refused 4 'token expired' on 10.0.0.3 join "$(token late)"
test ! -e dfs-data/late
test "$(dfs cluster keys | grep -c late || true)" = 0

echo "== a token works only with its own cluster"
dfs -q cluster new --dir other 10.0.0.1 >/dev/null
invite --cluster other cluster invite --client stranger
refused 4 "not belong to the token's cluster" on 10.0.0.3 join "$first"
has_no_key 10.0.0.3
kill "$inviter"
wait "$inviter" || true

echo "== a user without root joins with a restricted key, and runs a datanode"
invite cluster invite --client guest --read-only --subtree /pub --expires 90d
token guest | as_user join -
wait "$inviter"
as_user cat /file | cmp - /etc/passwd
refused 4 'read-only' as_user rm /file
invite cluster invite --client second
refused 1 'files of another key' as_user join "$(token second)"
as_user join "$(token second)" --dir /mnt/home/second
wait "$inviter"
dfs -q cluster add 10.0.0.4 >/dev/null
invite cluster invite
as_user join "$(token 10.0.0.4)" --no-service --dir /mnt/home/nodes | tee said
wait "$inviter"
as_user "$(sed -n 's/^  dfs //p' said)" 2>"$SITE/logs/dn3" &
prints '3 datanodes are ready' dfs cluster form
test "$(find dfs-data -name '*.key' | sort | xargs)" = 'dfs-data/pki/admin.key dfs-data/pki/ca.key'
test -z "$(find "$SITE/machines" -name ca.key)"

echo "== renewal and revocation need no private key"
dfs cluster renew guest second --expires 3650d
as_user ls /
ssh laptop cat /mnt/home/.config/dfs/client.pem | cmp - dfs-data/guest/client.pem
invite cluster invite --client second
as_user join "$(token second)" --dir /mnt/home/second
wait "$inviter"
ssh laptop cat /mnt/home/second/client.pem | cmp - dfs-data/second/client.pem
dfs cluster revoke guest
refused 4 revoked as_user cat /file
refused 2 'was revoked' dfs cluster invite --client guest --valid-for 1s
for name in dn1 admin; do refused 2 'already named' dfs cluster invite --client $name --valid-for 1s; done
