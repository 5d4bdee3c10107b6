# Counts the requests of a repeated `ls -l`, and the bytes that cross a slow link after their reader has gone.
# shellcheck shell=bash source=wired.sh
. "$(dirname "$0")/wired.sh"

machine 1 0
dfs -q cluster new 10.0.0.1 --replication 1
sed -i '1i http_listen = "127.0.0.1:9100"' "$(config_of nn1)"
start 1 nn1
start 1 dn1
dfs -q cluster form
mkdir writer reader
dfs -q mount writer
dfs -q mount reader

failed=0
# at_most LIMIT COUNT DESCRIPTION
at_most() {
    echo "== $2 $3; the limit is $1"
    if (($2 > $1)); then failed=1; fi
}

xattr_requests() {
    on 1 curl -fsS --noproxy '*' http://127.0.0.1:9100/metrics |
        awk '/^dfs_namenode_request_duration_seconds_count.*"getxattr"/ { sum += $2 } END { print sum + 0 }'
}

# Other versions of `ls` list the attributes, or ask for an NFS ACL.
list() {
    ls -l reader/dir >listing
    python3 - reader/dir/* <<'END'
import errno, os, sys
for path in sys.argv[1:]:
    os.listxattr(path)
    for name in "security.selinux", "system.nfs4_acl", "trusted.absent", "user.absent":
        try:
            os.getxattr(path, name)
        except OSError as error:
            assert error.errno == (errno.ENOTSUP if "nfs4" in name else errno.ENODATA), error
END
}

mkdir -p writer/dir/shared{1..20}
touch writer/dir/{plain,tagged,labelled}{1..20}
python3 - <<'END'
import os, struct
acl = struct.pack("<I" + 3 * "HHi", 2, 1, 7, -1, 4, 5, -1, 32, 5, -1)
for number in range(1, 21):
    os.setxattr(f"writer/dir/tagged{number}", "user.tag", b"1")
    os.setxattr(f"writer/dir/labelled{number}", "security.selinux", b"system_u:object_r:tmp_t:s0\0")
    os.setxattr(f"writer/dir/shared{number}", "system.posix_acl_default", acl)
END
list
test "$(xattr_requests)" -gt 0
# On an overloaded machine, a mount can lose its cache in any one pass.
for _ in {1..5}; do
    before=$(xattr_requests)
    list
    needed=$(($(xattr_requests) - before))
    if ((needed <= 5)); then break; fi
done
at_most 5 "$needed" "requests for the attributes of 80 files"

echo "== The cache hides no change of either mount"
for mount in writer reader; do
    for file in plain1 tagged1 shared1; do
        for name in user.absent security.absent; do
            python3 - "$mount/dir/$file" "reader/dir/$file" "$name" <<'END'
import contextlib, os, sys
changed, seen, name = sys.argv[1:]
def check(expected):
    found = None
    with contextlib.suppress(OSError):
        found = os.getxattr(seen, name)
    assert (found, name in os.listxattr(seen)) == (expected, expected is not None), (sys.argv, found)
check(None)
for value in b"1", b"2":
    os.setxattr(changed, name, value)
    check(value)
os.removexattr(changed, name)
check(None)
END
        done
    done
done

head -c 64M /dev/urandom >large
dfs -q put large /
dfs gateway --webhdfs 127.0.0.1:9870 2>logs/gateway &
url='http://127.0.0.1:9870/webhdfs/v1/large?user.name=nobody&op'
eventually curl -fsS --noproxy '*' "$url=GETFILESTATUS"

slow_down() { on 1 tc qdisc add dev eth0 root tbf rate 8mbit burst 64k latency 50ms; }
sent_kib() { awk '$1 == "m1-0:" { print int($2 / 1024) }' /proc/net/dev; }
is_link_idle() {
    local before
    before=$(sent_kib)
    sleep 0.5
    (($(sent_kib) - before < 20))
}
take_mib() { dd status=none iflag=fullblock bs=1M count="$1"; }

# The link slows down under a full window, so the reader leaves six transfers behind.
leave_transfers() {
    take_mib 12
    eventually is_link_idle
    slow_down
    take_mib 6
}
on_a_slow_link() { slow_down && head -c 2M reader/large; }
through_a_mount() { leave_transfers <writer/large; }
through_a_gateway() { leave_transfers < <(curl -fsL --noproxy '*' "$url=OPEN" || true); }

for reader in on_a_slow_link through_a_mount through_a_gateway; do
    "$reader" >front
    before=$(sent_kib)
    cmp -n 2M front large
    eventually is_link_idle
    at_most 3584 $(($(sent_kib) - before)) "KiB after a close ${reader//_/ }"
    on 1 tc qdisc del dev eth0 root
done
exit "$failed"
