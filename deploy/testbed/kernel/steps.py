"""The random steps of the model. They choose their arguments from the seed and from the local file system alone."""

import dataclasses

import calls
from agent import FIRST, ROOT, SECOND, SHARED_GROUP
from bed import CLIENT_KINDS
from calls import PAGE
from twins import Process, Refusal, Twins

NAMES = "abc"
MOST_DESCRIPTORS = 14
# Offsets stay below this, so that a mapping covers them.
MOST_BYTES = 1 << 19


@dataclasses.dataclass(eq=False)
class Descriptor:
    process: Process
    fd: int
    flags: str
    path: str
    local_inode: int
    lock_families: set = dataclasses.field(default_factory=set)


class Steps:
    """Each step takes the mount that acts and a path, and does nothing if its conditions are not met."""

    def __init__(self, bed):
        self.bed, self.dice, self.twins = bed, bed.dice, Twins(bed)
        self.descriptors = []
        # The pairs of a mount and a local inode whose size that mount's kernel must know.
        self.known_sizes = set()

    def process(self, mount):
        return Process(mount, self.dice.choice([FIRST, FIRST, SECOND]))

    def local(self, path):
        file = self.bed.local / path
        return file.stat() if file.exists() else None

    def owner(self, mount, path):
        """Usually the file's owner, so that most changes of attributes succeed."""
        found = self.local(path)
        if found is None or self.dice.random() < 0.15:
            return self.process(mount)
        return Process(mount, SECOND if found.st_uid == SECOND.uid else FIRST)

    def sibling(self, path):
        directory, _, name = path.rpartition("/")
        return f"{directory}/{self.dice.choice([other for other in NAMES if other != name])}"

    def data(self):
        return self.dice.randbytes(self.dice.choice([1, 50, 50, 700, PAGE, PAGE + 300, 5 * PAGE]))

    def offset(self, size):
        choices = [0, size, size, self.dice.randint(0, size), size // PAGE * PAGE, size + self.dice.randrange(2 * PAGE)]
        return min(self.dice.choice(choices), MOST_BYTES)

    def past_time_ns(self):
        return self.dice.randrange(10**18, 14 * 10**17)

    def use(self, descriptor, name, *arguments):
        return self.twins.call(descriptor.process, name, descriptor.fd, *arguments)

    def size(self, descriptor):
        return self.twins.local_stat(descriptor.process, descriptor.fd).size

    def note_change(self, mount):
        self.known_sizes = {entry for entry in self.known_sizes if entry[0] == mount}

    def open(self, mount, path, flags):
        if len(self.descriptors) >= MOST_DESCRIPTORS:
            self.close(self.descriptors[0])
        process = self.process(mount)
        fd = self.twins.call(process, "open_file", path, flags)
        if isinstance(fd, Refusal):
            return None
        if "t" in flags:
            self.note_change(mount)
        self.descriptors.append(Descriptor(process, fd, flags, path, self.twins.local_stat(process, fd).inode))
        self.known_sizes.add((mount, self.descriptors[-1].local_inode))
        return self.descriptors[-1]

    def close(self, descriptor):
        if descriptor in self.descriptors:
            # A mount releases these locks only shortly after `close` has returned.
            for family in sorted(descriptor.lock_families - {"posix"}):
                self.use(descriptor, "lock", family, "unlock")
            self.use(descriptor, "close")
            self.descriptors.remove(descriptor)

    def opened_as(self, path):
        return [descriptor for descriptor in self.descriptors if descriptor.path == path]

    def descriptor(self, mount, path, access):
        """A descriptor with one of these first flags. The file that it has open may have lost the name since."""
        found = [each for each in self.opened_as(path) if each.process.mount == mount and each.flags[0] in access]
        if found and self.dice.random() < 0.9:
            return self.dice.choice(found)
        return self.open(mount, path, self.dice.choice(access) + self.dice.choice(["", "c", "c", "c"]))

    def learn_size(self, descriptor):
        """Makes one of the calls after which the kernel must know another client's growth of the file."""
        entry = descriptor.process.mount, descriptor.local_inode
        if entry in self.known_sizes:
            return
        how, named = self.dice.choice(["fstat", "read", "open"]), self.local(descriptor.path)
        is_named = named and named.st_ino == descriptor.local_inode
        if how == "read":
            self.use(descriptor, "pread", 64, max(0, self.size(descriptor) - 8))
        elif how == "open" and is_named:
            root = Process(entry[0], ROOT)
            self.twins.call(root, "close", self.twins.call(root, "open_file", descriptor.path, "r"))
        else:
            self.use(descriptor, "stat")
        self.known_sizes.add(entry)

    # Changes of data

    def pwrite(self, mount, path):
        if descriptor := self.descriptor(mount, path, "+w"):
            self.use(descriptor, "pwrite", self.data(), self.offset(self.size(descriptor)))
            self.note_change(mount)

    def append(self, mount, path):
        if descriptor := self.descriptor(mount, path, "a"):
            self.use(descriptor, "write", self.data())
            self.note_change(mount)

    def rewrite(self, mount, path):
        self.twins.call(self.process(mount), "write_file", path, self.data(), self.dice.random() < 0.3)
        self.note_change(mount)

    def truncate(self, mount, path):
        if self.dice.random() < 0.5:
            if descriptor := self.descriptor(mount, path, "+wa"):
                self.use(descriptor, "ftruncate", self.offset(self.size(descriptor)))
        elif found := self.local(path):
            # POSIX leaves open whether `truncate` to the same size sets the mtime.
            size = self.offset(found.st_size)
            self.twins.call(self.process(mount), "truncate", path, size + (size == found.st_size))
        self.note_change(mount)

    def fallocate(self, mount, path):
        if descriptor := self.descriptor(mount, path, "+w"):
            size, length = self.size(descriptor), self.dice.choice([10, PAGE, 3 * PAGE + 5])
            mode = self.dice.choice([0, calls.PUNCH_HOLE | calls.KEEP_SIZE]) if size else 0
            # Local file systems differ in whether a call without an effect sets the mtime.
            offset = self.dice.randrange(size) if mode else max(0, size - self.dice.randrange(length))
            self.use(descriptor, "fallocate", mode, offset, length)
            self.note_change(mount)

    def store(self, mount, path):
        descriptor = self.descriptor(mount, path, "+")
        if descriptor and (size := min(self.size(descriptor), MOST_BYTES)):
            self.learn_size(descriptor)
            offset = self.dice.randrange(size)
            self.use(descriptor, "store", self.data()[: size - offset], offset)
            self.use(descriptor, "msync")
            self.note_change(mount)

    def copy(self, mount, path):
        source = self.descriptor(mount, path, "r+")
        if not source:
            return
        self.learn_size(source)
        target = self.twins.call(source.process, "open_file", self.sibling(path), "wc")
        if isinstance(target, Refusal):
            return
        found = self.twins.local_stat(source.process, target)
        if found.inode != source.local_inode:
            start = self.dice.choice([0, self.offset(self.size(source))])
            self.use(source, "copy_range", target, start, self.offset(found.size), self.dice.choice([100, 1 << 17]))
            self.note_change(mount)
        self.twins.call(source.process, "close", target)

    def fsync(self, mount, path):
        if descriptor := self.descriptor(mount, path, "+wa"):
            self.use(descriptor, self.dice.choice(["fsync", "fdatasync"]))

    def close_one(self, mount, path):
        if found := [each for each in self.opened_as(path) if each.process.mount == mount]:
            self.close(self.dice.choice(found))

    # Changes of attributes

    def set_time(self, mount, path):
        if self.dice.random() < 0.7:
            self.twins.call(self.owner(mount, path), "set_mtime", path, self.past_time_ns())
        elif descriptor := self.descriptor(mount, path, "r+"):
            # The kernel checks ownership against its cached attributes.
            self.use(descriptor, "stat")
            self.use(descriptor, "set_mtime", self.past_time_ns())

    def chmod(self, mount, path):
        self.twins.call(self.owner(mount, path), "chmod", path, self.dice.choice([0o666, 0o666, 0o777, 0o664, 0o600]))

    def set_user_id(self, mount, path):
        """The bit must outlast earlier writes, and a later write must clear it."""
        owner = self.owner(mount, path)
        if self.twins.call(owner, "chmod", path, 0o4777) is None:
            if self.dice.random() < 0.5:
                self.pwrite(self.dice.choice(self.bed.mounts), path)
            self.close_one(self.dice.choice(self.bed.mounts), path)
            self.stat(self.dice.choice(self.bed.mounts), path)
            self.twins.call(owner, "chmod", path, 0o666)

    def chown(self, mount, path):
        if self.dice.random() < 0.6:
            self.twins.call(Process(mount, ROOT), "chown", path, self.dice.choice([FIRST, SECOND]).uid, -1)
        else:
            group = self.dice.choice([SHARED_GROUP, FIRST.gid, SECOND.gid])
            self.twins.call(self.owner(mount, path), "chown", path, -1, group)
        if self.dice.random() < 0.5:
            self.stat(mount, path)

    def set_acl(self, mount, path):
        user, permissions, others = (
            self.dice.choice([FIRST, SECOND]),
            self.dice.choice([0, 4, 6]),
            self.dice.choice([4, 6]),
        )
        self.twins.call(self.owner(mount, path), "set_acl", path, calls.ACCESS_ACL, user.uid, permissions, others)

    def set_xattr(self, mount, path):
        self.twins.call(self.process(mount), "setxattr", path, "user.note", self.dice.randbytes(8))

    # Changes of names

    def unlink(self, mount, path):
        self.twins.call(self.process(mount), "unlink", path)

    def rename(self, mount, path):
        source, target = self.dice.sample([path, self.sibling(path)], 2)
        flags = self.dice.choice([0, 0, 0, calls.NOREPLACE, calls.EXCHANGE])
        self.twins.call(self.process(mount), "rename", source, target, flags)

    def replace(self, mount, path):
        process = self.process(mount)
        self.twins.call(process, "write_file", f"{path}.tmp", self.data())
        self.twins.call(process, "rename", f"{path}.tmp", path)

    def link(self, mount, path):
        self.twins.call(self.owner(mount, path), "link", path, self.sibling(path))

    def lock(self, mount, path):
        if descriptor := self.descriptor(mount, path, "+"):
            family = self.dice.choice(["flock", "posix", "ofd"])
            kind = self.dice.choice(["shared", "exclusive", "exclusive", "unlock"])
            extent = self.dice.randrange(4), self.dice.randint(1, 4)
            descriptor.lock_families.add(family)
            if family == "flock":
                # A refused conversion loses the old lock on Linux, but need not.
                self.use(descriptor, "lock", family, "unlock")
            elif kind != "unlock":
                self.use(descriptor, "is_locked", kind, *extent)
            self.use(descriptor, "lock", family, kind, *extent)

    # Observations

    def pread(self, mount, path):
        if descriptor := self.descriptor(mount, path, "r+"):
            self.use(descriptor, "pread", self.dice.choice([10, PAGE, 1 << 17]), self.offset(self.size(descriptor)))

    def read_file(self, mount, path):
        self.twins.call(self.process(mount), "read_file", path)

    def read_without_asking(self, mount, path):
        """The calls that trust the size in the kernel."""
        if descriptor := self.descriptor(mount, path, "r+"):
            self.learn_size(descriptor)
            name = self.dice.choice(["load", "load", "send_all", "splice_all"])
            extent = (0, min(self.size(descriptor), calls.MAPPING_BYTES)) if name == "load" else ()
            self.use(descriptor, name, *extent)

    def stat(self, mount, path):
        self.twins.call(self.process(mount), "stat", path)

    def fstat(self, mount, path):
        if descriptor := self.descriptor(mount, path, "r+wa"):
            self.use(descriptor, "stat")

    def list_long(self, mount, path):
        self.twins.call(self.process(mount), "list_long", path.rpartition("/")[0])

    def get_xattr(self, mount, path):
        self.twins.call(self.process(mount), "getxattr", path, self.dice.choice(["user.note", calls.ACCESS_ACL]))

    # The command line and the gateways

    def client_with(self, name):
        return self.dice.choice([client for client, kind in CLIENT_KINDS.items() if hasattr(kind, name)])

    def outside_read(self, _mount, path):
        if self.local(path):
            name = self.dice.choice(["read", "size"])
            self.twins.request(self.client_with(name), name, path)

    def outside_change(self, mount, path):
        found, dice = self.local(path), self.dice
        if not found:
            return
        choices = [
            *[("append", self.data())] * 3,
            *[("truncate", dice.randrange(found.st_size or 1))] * (2 if found.st_size else 0),
            ("chmod", dice.choice([0o666, 0o664])),
            ("chown", dice.choice([FIRST, SECOND]).uid, SHARED_GROUP),
            ("set_mtime", self.past_time_ns() // 10**6 * 10**6),
            ("replace", self.data()),
            ("remove",),
        ]
        if not self.local(target := self.sibling(path)):
            choices.append(("move", target))
        name, *arguments = dice.choice(choices)
        self.twins.request(self.client_with(name), name, path, *arguments)
        self.note_change(None)
        if name == "replace":
            # Each client has its own rules for the permissions of the new file.
            self.twins.call(Process(mount, ROOT), "reset_permissions", path, FIRST.uid, FIRST.gid)


DATA_CHANGES = {"pwrite": 6, "append": 4, "rewrite": 1, "truncate": 3, "fallocate": 2, "store": 3, "copy": 2}
ATTRIBUTE_CHANGES = {"set_time": 3, "chmod": 2, "set_user_id": 1, "chown": 3, "set_acl": 1, "set_xattr": 1}
NAME_CHANGES = {"unlink": 3, "rename": 2, "replace": 2, "link": 1}
OBSERVATIONS = {
    "pread": 4,
    "read_file": 2,
    "read_without_asking": 4,
    "stat": 4,
    "fstat": 3,
    "list_long": 2,
    "get_xattr": 1,
}
ON_MOUNTS = DATA_CHANGES | ATTRIBUTE_CHANGES | NAME_CHANGES | OBSERVATIONS | {"fsync": 2, "close_one": 4, "lock": 4}
OUTSIDE = {"outside_read": 2, "outside_change": 4}
