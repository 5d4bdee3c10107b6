#!/usr/bin/env bash
# emulate.sh QEMU COMMAND...: runs the command in namespaces where the kernel passes arm64 programs to QEMU.
# A user namespace has its own binfmt_misc from Linux 6.7 on. The namespaces end with the command.
set -euo pipefail

await() {
    for _ in {1..200}; do
        "$@" && return
        sleep 0.05
    done
    echo "error: the user namespace was not set up in time" >&2
    return 1
}

has_left() { [[ ! /proc/$1/ns/user -ef /proc/self/ns/user ]]; }

case $1 in
    --unmapped)
        await grep -q . /proc/self/gid_map
        exec unshare --mount --net --pid --mount-proc --kill-child bash "$0" --inside "${@:2}"
        ;;
    --inside)
        ip link set lo up
        mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
        # Bytes 16 to 19 of the ELF header: an executable or a shared object, for the machine AArch64.
        # With the flag O the kernel opens the program, which a mount's supervisor names by a descriptor.
        printf ':arm64:M:16:%s:%s:%s:POF' '\x02\x00\xb7\x00' '\xfe\xff\xff\xff' "$2" >/proc/sys/fs/binfmt_misc/register
        timeout --foreground 1800 "${@:3}"
        ;;
    *)
        unshare --user bash "$0" --unmapped "$@" &
        await has_left $!
        # The fixtures have files of several users, so all IDs stay as they are.
        for map in uid_map gid_map; do echo '0 0 4294967295' >"/proc/$!/$map"; done
        wait $!
        ;;
esac
