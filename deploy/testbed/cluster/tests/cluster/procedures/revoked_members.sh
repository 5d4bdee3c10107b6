# A full restore gives no new key to a datanode that was revoked before the backup.
# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"

dfs -q cluster new --replication 2 10.0.0.{1,2} >/dev/null
invite cluster invite
join_all /mnt
dfs cluster form
for n in {1..4}; do dfs -q put /etc/passwd "/$n"; done
dfs cluster revoke dn2 --force
printf 'location = "%s"\nrecipients = ["%s"]\n' "$PWD/offsite" "$(dfs -q backup full keygen key)" >offsite.toml
dfs backup full init offsite.toml
dfs backup full create offsite.toml

crash nn1 dn1
ssh 10.0.0.1 'rm -r /var/lib/dfs /mnt/dfs /etc/systemd/system/dfs-*'
invite cluster restore offsite.toml -i key
test "$(tokens | cut -d' ' -f1 | xargs)" = 10.0.0.1
join_all /mnt
for n in {1..4}; do dfs cat "/$n" | cmp - /etc/passwd; done
