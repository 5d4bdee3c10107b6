# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"
follow "Install over SSH"
follow "Copy a key to a client"
refused 2 'no node to invite' dfs cluster invite
dfs put /etc/passwd /file

printf 'location = "%s"\nrecipients = ["%s"]\n' "$SITE/offsite" "$(dfs -q backup full keygen backup.key)" >offsite.toml
PAGE=backup.md follow "Create a repository" 3
crash nn{1..3} dn{1..4}
for n in 1 2 3 4; do ssh 10.0.0.$n 'rm -r /var/lib/dfs /usr/local/bin/dfs /etc/systemd/system/dfs-*'; done
rm -r dfs-data
follow "Restore a full backup by hand"
dfs safe-mode leave
refused 4 'dfs cluster confirm' ssh laptop dfs cat /file
PAGE=backup.md follow "Confirm the keys"
ssh laptop dfs cat /file | cmp - /etc/passwd
