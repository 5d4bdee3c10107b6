# A metadata backup from before a full restore is recognised when the datanode has kept only its volume.
# The argument is the LD_PRELOAD for libfaketime.
# shellcheck shell=bash source=sandbox.sh
. "$(dirname "$0")/sandbox.sh"
PATH=/run/program:$PATH

full() { dfs backup full "$1" offsite.toml "${@:2}"; }
faked=(env "LD_PRELOAD=$1" DONT_FAKE_MONOTONIC=1 FAKETIME_DONT_FAKE_MONOTONIC=1)
# restore_full [WRAPPER...]: the wrapper runs the command that restores the namenode.
restore_full() {
    dfs -q down
    rm -r dfs-data/{nn1,dn1}/data
    "$@" dfs backup full restore offsite.toml "$name" -i key --namenode dfs-data/nn1/namenode.toml
    full restore "$name" -i key --datanode dfs-data/dn1/datanode.toml
    dfs -q up
    dfs safe-mode wait
    dfs safe-mode leave
}
# restore BACKUP [FILE]: the datanode also loses the file.
restore() {
    dfs -q down
    rm -rf dfs-data/nn1/data dfs-data/dn1/data/{CONFIRMED,NEWEST_BACKUP} "${@:2}"
    dfs backup restore "$1" --config dfs-data/nn1/namenode.toml
    dfs -q up
    dfs safe-mode wait
}
is_outdated() {
    refused 1 'predates a full restore' dfs safe-mode leave --force
    prints 'predates a full restore' dfs safe-mode
}

# libfaketime leaves files there.
mount -t tmpfs tmpfs /dev/shm
number=dfs-data/dn1/data/volume1/BACKUP_NUMBER
dfs -q up --namenodes 1 --datanodes 1 --replication 1
dfs put /etc/passwd /old
printf 'location = "offsite"\nrecipients = ["%s"]\n' "$(dfs -q backup full keygen key)" >offsite.toml
full init
name=$(full create)
early=$(dfs backup create backups)
restore_full "${faked[@]}" FAKETIME=+1h
between=$(dfs backup create backups)
restore_full
dfs put /etc/passwd /new
late=$(dfs backup create backups)
eventually test -s $number

echo "== The clock of the second full restore was behind that of the first"
restore "$between"
is_outdated

echo "== The volume has no restore counter, as after a full restore by version 0.5.0"
restore "$early" $number
is_outdated

echo "== A backup from after the last full restore"
restore "$late"
eventually dfs safe-mode leave
dfs cat /new | cmp - /etc/passwd
dfs -q down
