# shellcheck shell=bash
# sandbox.sh TOOLS PROGRAM SNAPSHOT_CONTROLLER SNAPSHOT_CRDS
# Runs boot.sh in new user, mount, network, PID, IPC and UTS namespaces.
# `cargo xtask kubernetes` starts this as root in a new mount namespace, in a directory that has images/.
#
# Root in the sandbox is an unprivileged user of this machine, so the kubelet cannot change the machine's
# sysctls, cgroups or firewall. The network has no route to the outside.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND (sandbox.sh:$LINENO)" >&2' ERR
umask 022

# Above the IDs that useradd and systemd give out.
first_id=1900000000

mkdir -p log root/{usr,etc/alternatives,dev,proc,sys,run,tmp,root,var/{lib,log},tools,deploy,images,opt,old}
for dir in bin sbin lib lib64; do [ ! -d "/usr/$dir" ] || ln -s "usr/$dir" "root/$dir"; done
ln -s ../run root/var/run
cp -R "$(dirname "$0")"/{.,../../helm,../../../docs/kubernetes.md} root/deploy/
install "$2" root/opt/dfs
install "$3" root/opt/snapshot-controller
install -D -t root/deploy/crds "$4"/snapshot.*.yaml
chown -hR "$first_id:$first_id" root log images

mount --bind root root
mount --bind log root/var/log
mount --bind -o ro images root/images
mount --bind -o ro "$1" root/tools
for dir in usr etc/alternatives; do mount --bind -o ro "/$dir" "root/$dir"; done
mount -t proc proc root/proc
mount --rbind /sys root/sys
mount -t tmpfs -o mode=755 dev root/dev
cp -a /dev/{null,zero,full,random,urandom,tty,fuse,fd,stdin,stdout,stderr} root/dev/
chmod 666 root/dev/fuse
mkdir -m 1777 root/dev/shm
# The kubelet reads this, and must not see the machine's log.
ln -s null root/dev/kmsg

# Copies of the machine's other mounts would keep their file systems in use after an unmount.
cd root
pivot_root . old
export PATH=/usr/sbin:/usr/bin
hash -r
umount --lazy /old

setpriv --reuid "$first_id" --regid "$first_id" --clear-groups unshare --user sleep 60 &
holder=$!
while [ "/proc/$holder/ns/user" -ef /proc/self/ns/user ]; do sleep 0.05; done
for map in uid_map gid_map; do echo "0 $first_id 65536" >"/proc/$holder/$map"; done
exec 3<"/proc/$holder/ns/user"
kill "$holder"

# The kernel kills every process in the sandbox when boot.sh ends.
exec timeout --foreground --signal=KILL 3600 nsenter --user=/proc/self/fd/3 \
    unshare --mount --net --pid --ipc --uts --kill-child --mount-proc \
    env -i HOME=/root bash /deploy/boot.sh
