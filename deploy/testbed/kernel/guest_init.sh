#!/bin/busybox sh
# shellcheck shell=dash
# The first process of a guest. It makes the host's files its root, under a layer in memory, and runs guest_main.py.
# guest.py writes /settings and /modules.
set -eu
/bin/busybox --install -s /bin
. /settings
for module in /modules/*; do
    insmod "$module"
done
ip link set lo up
ip address add "$address/24" dev eth0
ip link set eth0 up
hostname localhost

mkdir /host /layer /new
mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000,cache=loose,ro host /host
mount -t tmpfs layer /layer
mkdir /layer/upper /layer/work
mount -t overlay -o lowerdir=/host,upperdir=/layer/upper,workdir=/layer/work root /new
mount -t proc proc /new/proc
mount -t sysfs sys /new/sys
mount -t fusectl fusectl /new/sys/fs/fuse/connections
mount -t devtmpfs dev /new/dev
mount -t tmpfs -o mode=755 run /new/run
mkdir -p /new/dev/shm /new/dev/pts
mount -t tmpfs shm /new/dev/shm
mount -t devpts pts /new/dev/pts
chmod 666 /new/dev/fuse
ln -s /proc/self/fd /new/dev/fd
ln -s fd/0 /new/dev/stdin
ln -s fd/1 /new/dev/stdout
ln -s fd/2 /new/dev/stderr
mkdir -p "/new$shared" /new/lib/modules
mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000 shared "/new$shared"
mount --bind "/new$shared/log" /new/var/log
mount --bind "/new$kernel/lib/modules" /new/lib/modules

# After chroot, the kernel would refuse new user namespaces.
exec switch_root /new /usr/bin/python3 -B -S "$main" "$shared"
