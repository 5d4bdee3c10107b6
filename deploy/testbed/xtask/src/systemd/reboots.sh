# shellcheck shell=bash
# Runs at each of four boots of the container of boot.sh. Each boot checks the work of the programs that were running at
# the last shutdown, and starts new ones.
# shellcheck source=common.sh
. /test/common.sh

boot=$(cat /test/boot)
programs=(saver logger locker sqlite idle-sqlite)
nodes=(dfs-namenode@nn1 dfs-datanode@dn1)

# The nodes cannot start without their address, so the mount begins to wait before they do.
if ((boot == 3)); then
    step "boot long before the cluster"
    sleep 35
fi
ip address add 10.0.0.1/32 dev lo

if ((boot == 1)); then
    dfs -q cluster new --replication 1 10.0.0.1 >/dev/null
    mkdir -p /var/lib/dfs
    cp -r dfs-data/10.0.0.1/. /var/lib/dfs/
    # Every distribution enables this target, which starts the network mounts at boot.
    systemctl -q enable --now remote-fs.target "${nodes[@]}"
    dfs cluster form
    dfs -q cluster key mount >/dev/null
    cp -rp dfs-data/mount /etc/dfs
    cp /test/fstab /etc/
    systemctl daemon-reload
    systemctl start mnt.mount
else
    step "check the work of boot $((boot - 1))"
    eventually systemctl -q is-active mnt.mount
    missing=$(python3 -S /test/accidents.py check "/mnt/$((boot - 1))" "$PWD/$((boot - 1))")
    [ -z "$missing" ] || { echo "$missing" >&2 && false; }
    eventually dfs status --check
    test -z "$(ls /var/lib/dfs-recovery 2>/dev/null || true)"
    if ((boot < 4)); then
        test -z "$(grep -rh error "$PWD/$((boot - 1))" || true)"
    else
        grep -q 'replayed the changes that an earlier mount kept' /var/log/dfs-mount-mnt.log
        touch /test/passed
        exit
    fi
fi

# The programs are ordered like login sessions, and work for three more seconds after the shutdown has begun.
mkdir "/mnt/$boot" "$PWD/$boot"
touch "$PWD/$boot/after"
for program in "${programs[@]}"; do
    systemd-run -q --unit "$program" -p After=systemd-user-sessions.service -p ExecStop='/bin/sleep 3' \
        sh -c "python3 -S /test/accidents.py run $program /mnt/$boot $PWD/$boot; exit"
done
has_steps() { [ "$(wc -l <"$PWD/$boot/$1")" -ge 20 ]; }
for program in "${programs[@]}"; do eventually has_steps "$program"; done

case $boot in
1) step "shut down a machine with its own nodes" ;;
2)
    step "shut down together with the nodes of another machine"
    for node in "${nodes[@]}"; do
        grep -v '^Before=' "/usr/lib/systemd/system/${node%@*}@.service" >"/run/systemd/system/$node.service"
    done
    systemctl daemon-reload
    ;;
3)
    step "shut down without a cluster"
    ip address delete 10.0.0.1/32 dev lo
    ;;
esac
touch /test/passed
