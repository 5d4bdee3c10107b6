# shellcheck shell=bash
# usage: boot.sh SERVERS SCRIPT BOOTS
#
# Boots a container BOOTS times, and runs SCRIPT in it each time. `cargo xtask systemd` starts this in new
# mount and network namespaces, in a directory that has the package's files in package/usr. SERVERS is the
# directory with the unpacked Samba and NFS-Ganesha.
#
# The container has this machine's /usr with the package on top, and its own /etc and /var, so it
# starts none of this machine's services. Its only network interface is its own loopback.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND (boot.sh:$LINENO)" >&2' ERR
umask 022

mkdir -p layers results root/{usr,etc/systemd/system,var/log/journal,mnt,root,test}
mount -t tmpfs layers layers
# systemd-nspawn keeps its locks here.
mount -t tmpfs run /run
mkdir layers/{upper,work}
[ ! -d "$1/lib" ] || cp -a "$1/lib" layers/upper/
# A copy, whose mode the container may change.
cp -a /dev/fuse layers/
mount -t overlay overlay -o "lowerdir=$PWD/package/usr:$1/usr:/usr,upperdir=$PWD/layers/upper,workdir=$PWD/layers/work" root/usr
mount -t tmpfs -o mode=755 local root/usr/local
mkdir root/usr/local/bin
for dir in bin sbin lib lib64; do [ ! -d "/usr/$dir" ] || ln -s "usr/$dir" "root/$dir"; done
ln -s ../usr/lib/os-release root/etc/os-release
# Without an ID, systemd would take this for a first boot and enable every service in /usr.
tr -d - </proc/sys/kernel/random/uuid >root/etc/machine-id
cp /etc/netconfig root/etc/ 2>/dev/null || cp "$1/etc/netconfig" root/etc/
systemd-sysusers --root "$PWD/root" 2>results/sysusers
here=$(dirname "$0")
cp "$here/common.sh" "$here/../../../cluster/tests/cluster/accidents.py" results/
cp "$here/$2" results/test.sh
grep -m1 '^/etc/dfs/cluster.toml ' "$here/../../../../../docs/install.md" >results/fstab

units=root/etc/systemd/system
for unit in console-getty systemd-{logind,firstboot,sysctl}; do ln -s /dev/null "$units/$unit.service"; done
cat >"$units/test.service" <<'UNIT'
[Unit]
Wants=multi-user.target
After=multi-user.target
SuccessAction=poweroff
FailureAction=poweroff

[Service]
Type=oneshot
WorkingDirectory=/root
ExecStart=/bin/bash /test/test.sh
StandardOutput=append:/test/output
UNIT

# This machine need not run systemd, so the script itself gives the container a control group in each
# hierarchy that systemd manages.
groups=()
add_group() {
    [ -e "$1/cgroup.procs" ] || return 0
    groups+=("$1$(sed -n "s/^[0-9]*:$2://p" /proc/self/cgroup)/dfs-systemd-$$")
    mkdir "${groups[-1]}"
}
remove_groups() {
    for group in "${groups[@]}"; do find "$group" -depth -type d -exec rmdir {} +; done
}
trap remove_groups EXIT
add_group /sys/fs/cgroup ''
add_group /sys/fs/cgroup/unified ''
add_group /sys/fs/cgroup/systemd name=systemd

for boot in $(seq "$3"); do
    echo "$boot" >results/boot
    : >results/output
    rm -f results/passed
    status=0
    (
        for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
        # NFS-Ganesha opens files by their handles.
        exec timeout --foreground --kill-after=120 900 systemd-nspawn --quiet --directory root --machine "dfs-$$" \
            --register=no --keep-unit --private-network --console=pipe --link-journal=no --resolv-conf=off \
            --timezone=off --bind "$PWD/layers/fuse:/dev/fuse" --bind "$PWD/results:/test" \
            --system-call-filter=open_by_handle_at --boot systemd.unit=test.service
    ) >results/console 2>&1 || status=$?
    cat results/output
    if [ ! -e results/passed ]; then
        tail -n 20 results/console >&2
        echo "systemd-nspawn ended with $status; the journal is in $PWD/results/journal" >&2
        exit 1
    fi
    seconds=$((EPOCHSECONDS - $(stat -c %Y results/passed)))
    echo "the shutdown took $seconds s"
    ((seconds < 60))
done
