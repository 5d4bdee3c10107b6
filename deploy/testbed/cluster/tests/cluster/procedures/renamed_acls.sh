# The kernel keeps an inode's cached ACLs when it finds that inode under a new name.
# shellcheck shell=bash source=site.sh
. "$(dirname "$0")/site.sh"

mkdir a b
dfs -q up --namenodes 1 --datanodes 1 --replication 1
dfs -q mount -o allow_other a
dfs -q mount -o allow_other b
chmod 755 .
python3 - <<'END'
import contextlib, itertools, os, struct, time

ACL, USER = "system.posix_acl_access", 1003

def acl(rights):
    return struct.pack("<I" + 5 * "HHi", 2, 1, 7, -1, 2, rights, USER, 4, 5, -1, 16, 5, -1, 32, 5, -1)

def store(path, value):
    os.setxattr(path, ACL, value) if value else os.removexattr(path, ACL)

def is_shown(path, value):
    with contextlib.suppress(OSError):
        return os.getxattr(path, ACL) == value
    return value is None

def is_enforced(path, value):
    os.seteuid(USER)
    may_read = os.access(path, os.R_OK, effective_ids=True)
    os.seteuid(0)
    return may_read == (value != acl(0))

ways = [(os.mkdir, os.rename), (os.mknod, os.rename), (os.mknod, os.link)]
changes = [(acl(5), acl(0)), (None, acl(0)), (acl(0), None)]
cases = list(enumerate(itertools.product(ways, changes, (False, True), (is_shown, is_enforced))))
for number, ((make, _), (old, _), _, _) in cases:
    os.mkdir(f"a/{number}")
    make(f"a/{number}/old", 0o755)
    if old:
        store(f"a/{number}/old", old)
for number, (_, (old, _), _, check) in cases:
    assert check(f"b/{number}/old", old), number
# A change invalidates nothing in a kernel whose attributes have expired.
time.sleep(1)
for number, ((_, name), (_, new), _, _) in cases:
    name(f"a/{number}/old", f"a/{number}/new")
    store(f"a/{number}/new", new)
stale = []
for number, (_, (_, new), is_listed, check) in cases:
    if is_listed:
        os.listdir(f"b/{number}")
    if not check(f"b/{number}/new", new):
        stale.append(number)
assert not stale, f"{len(stale)} of {len(cases)} cases have the old ACL: {stale}"
END
