# shellcheck shell=bash
# sandbox.sh SERVERS COMMAND...: runs the command as if the packages that are unpacked in SERVERS were installed.
# `cargo xtask compat` starts this in new mount, PID and network namespaces.
set -euo pipefail
umask 022
servers=$1
shift

if [ $$ != 1 ] || [ "$(ip -brief link show up | cut -d ' ' -f 1)" != lo ]; then
    echo "this script needs its own namespaces; run cargo xtask compat --only shares" >&2
    exit 1
fi
# This namespace's copies would keep the mounts and disks of other tests in use.
awk -v ours="$DFS_MOUNT" '$2 != ours && ($3 == "fuse.dfs" || $1 ~ "^/dev/loop") { print $2 }' /proc/mounts |
    xargs -r umount --lazy --internal-only --no-canonicalize --quiet || true

mkdir layers
mount -t tmpfs layers layers
mkdir layers/{usr,upper,work}
# Some packages have their libraries in /lib, which is a link to /usr/lib.
[ ! -d "$servers/lib" ] || cp -a "$servers/lib" layers/usr/
mount -t overlay overlay -o "lowerdir=$servers/usr:$PWD/layers/usr:/usr" /usr
mount -t overlay overlay -o "lowerdir=/etc:$servers/etc,upperdir=$PWD/layers/upper,workdir=$PWD/layers/work" /etc
mkdir -p /etc/{samba,dfs-share}
for dir in /run /var/{lib,log,cache} /etc/{samba,dfs-share}; do mount -t tmpfs -o mode=755 empty "$dir"; done
mkdir -p /var/lib/samba/private /var/{log,cache}/samba /run/samba
: >/etc/samba/smb.conf
echo '127.0.0.1 localhost' >/etc/hosts
# NFS-Ganesha listens on a given address only if the machine has an IPv6 address besides ::1.
[ ! -e /proc/net/if_inet6 ] || ip address replace fd00::1/128 dev lo
ip address replace 127.0.0.2/8 dev lo

groupadd --gid 52000 share-team
useradd --uid 52001 --user-group --groups share-team member
useradd --uid 52002 --user-group outsider
# The team is the last of this user's 21 groups.
for gid in {51980..51998}; do groupadd --gid "$gid" "share-$gid"; done
useradd --uid 52003 --user-group --groups "$(seq -s , 51980 51998),share-team" colleague
for user in member outsider colleague root; do printf 'secret\nsecret\n' | smbpasswd -s -a "$user" >/dev/null; done
"$@"
