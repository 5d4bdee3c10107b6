# A metadata backup from before a full restore is recognised when the datanode has kept only its volume.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

full() { dfs backup full "$1" offsite.toml "${@:2}"; }
restore() {
    dfs -q down
    rm -rf dfs-data/nn1/data dfs-data/dn1/data/{CONFIRMED,NEWEST_BACKUP}
    dfs backup restore "$1" --config dfs-data/nn1/namenode.toml
    dfs -q up
    dfs safe-mode wait
}

dfs -q up --namenodes 1 --datanodes 1 --replication 1
dfs put /etc/passwd /old
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
full init
name=$(full create)
early=$(dfs backup create backups)
dfs -q down
rm -r dfs-data/{nn1,dn1}/data
full restore "$name" -i key --namenode dfs-data/nn1/namenode.toml
full restore "$name" -i key --datanode dfs-data/dn1/datanode.toml
dfs -q up
dfs safe-mode wait
dfs safe-mode leave
dfs put /etc/passwd /new
late=$(dfs backup create backups)
eventually grep -qs "$(basename "$late" .dfsbackup)" dfs-data/dn1/data/NEWEST_BACKUP
eventually test -s dfs-data/dn1/data/volume1/BACKUP_NUMBER

restore "$early"
refused 1 'predates a full restore' dfs safe-mode leave --force
prints 'predates a full restore' dfs safe-mode

restore "$late"
eventually dfs safe-mode leave
dfs cat /new | cmp - /etc/passwd
dfs -q down
