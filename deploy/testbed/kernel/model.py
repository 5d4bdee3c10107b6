"""The part `model`: random calls, one at a time, on the mounts and on a local file system.

Each case is a round: a series of phases. In most, one mount repeats a call until it has a delegation. Then random steps of any
client follow, and at the end the phase looks at its file from all sides.
"""

import calls
import steps
from agent import FIRST, ROOT, SECOND, SHARED_GROUP
from steps import NAMES, Steps
from twins import Process

PHASES_PER_ROUND = 8
# More than the 1,024 closed files that a mount remembers.
CHURN_FILES = 1100
# What follows a delegation: mostly the changes that must be ordered after its buffered writes.
AFTERMATH = (
    steps.DATA_CHANGES
    | {name: 2 * weight for name, weight in (steps.ATTRIBUTE_CHANGES | steps.NAME_CHANGES).items()}
    | {"outside_change": 14, "outside_read": 4, "lock": 3, "read_without_asking": 6, "stat": 3}
)
CROWD = {"replace": 4, "rewrite": 1, "unlink": 1, "rename": 1, "read_file": 3, "stat": 1, "list_long": 1}


class Round:
    def __init__(self, bed):
        self.bed, self.dice, self.steps = bed, bed.dice, Steps(bed)
        self.call = self.steps.twins.call
        self.count = 0
        self.is_fault_due = False
        root = Process(0, ROOT)
        self.directories = ["plain", "quota", "acl"]
        for directory in self.directories:
            self.call(root, "mkdir", directory, 0o777)
            # S3 removes a directory with its last object.
            self.call(root, "write_file", f"{directory}/keep", b"")
        self.call(root, "set_acl", "acl", calls.DEFAULT_ACL, SECOND.uid, 7, 7)
        self.call(root, "chown", "acl", 0, SHARED_GROUP)
        self.call(root, "chmod", "acl", 0o2777)

    def count_by_owner(self):
        self.bed.set_quota("quota", self.dice.choice(["--each-user", "--each-group"]))
        # Half of the phases take place there.
        self.directories.append("quota")

    def play(self, with_churn=False):
        phases = [self.mixed, self.alone, self.new_directory, self.busy_directory, self.appends, self.appends]
        phases += [self.extension, self.extension, self.locks, self.journal, self.crowded_directory]
        plan = self.dice.choices(phases, k=PHASES_PER_ROUND)
        if with_churn:
            plan[self.dice.randrange(len(plan))] = self.churn
        fault_at = self.dice.randrange(2 * len(plan))
        for number, phase in enumerate(plan):
            mount, path = (
                self.dice.choice(self.bed.mounts),
                f"{self.dice.choice(self.directories)}/{self.dice.choice(NAMES)}",
            )
            self.bed.trace.append(f"-- {phase.__name__} on m{mount + 1} with {path}")
            self.is_fault_due = number == fault_at
            self.count += 1
            path = phase(mount, path) or path
            self.aftermath(mount, path)
            self.inspect(path)
        for descriptor in list(self.steps.descriptors):
            self.steps.close(descriptor)
        for directory in sorted(set(self.directories)):
            for mount in self.bed.mounts:
                self.call(Process(mount, ROOT), "list_long", directory)
            for name in NAMES:
                self.call(Process(self.dice.choice(self.bed.mounts), ROOT), "read_file", f"{directory}/{name}")

    def step(self, weights, mount, path):
        getattr(self.steps, self.dice.choices(list(weights), list(weights.values()))[0])(mount, path)

    def near(self, path):
        return self.steps.sibling(path) if self.dice.random() < 0.3 else path

    def prepare(self, mount, path):
        """Often starts with a new file, and with readers on other mounts."""
        if self.dice.random() < 0.5:
            self.steps.unlink(self.dice.choice(self.bed.mounts), path)
            content = self.dice.choice([b"", self.steps.data()])
            self.call(self.steps.process(self.dice.choice(self.bed.mounts)), "write_file", path, content)
        for other in self.bed.mounts:
            if other != mount and self.dice.random() < 0.6:
                descriptor = self.steps.open(other, path, self.dice.choice("r+"))
                if descriptor and self.dice.random() < 0.5:
                    self.steps.use(descriptor, "read_all")

    def aftermath(self, mount, path):
        if self.is_fault_due:
            self.bed.inject_fault()
        for _ in range(self.dice.choice([0, 1, 1, 1, 2, 4])):
            self.step(AFTERMATH, self.dice.choice([mount, *self.bed.mounts]), path)
        if self.dice.random() < 0.7:
            for descriptor in self.steps.opened_as(path):
                if descriptor.process.mount == mount:
                    self.steps.close(descriptor)

    def inspect(self, path):
        for _ in range(2):
            self.step(steps.OBSERVATIONS | {"outside_read": 3}, self.dice.choice(self.bed.mounts), path)
        for descriptor in self.steps.opened_as(path):
            if descriptor.flags[0] in "r+":
                self.steps.use(descriptor, "read_all")
            self.steps.use(descriptor, "stat")
        for mount in self.dice.sample(self.bed.mounts, 3):
            self.steps.stat(mount, path)

    def mixed(self, _mount, path):
        for _ in range(30):
            self.step(steps.ON_MOUNTS | steps.OUTSIDE, self.dice.choice(self.bed.mounts), self.near(path))

    def alone(self, mount, path):
        self.prepare(mount, path)
        for _ in range(30):
            self.step(steps.ON_MOUNTS, mount, self.near(path))

    def new_directory(self, mount, path):
        """The directory is delegated from its creation, and so are its new files."""
        directory, process = f"{path.partition('/')[0]}/new{self.count}", self.steps.process(mount)
        self.call(process, "mkdir", directory, 0o777)
        self.directories.append(directory)
        path = f"{directory}/{NAMES[0]}"
        for file in (f"{directory}/keep", path):
            self.call(process, "write_file", file, self.steps.data())
        for _ in range(self.dice.choice([2, 10, 25])):
            self.step(steps.ON_MOUNTS | {"chown": 10}, mount, self.near(path))
        return path

    def busy_directory(self, mount, path):
        """Repeated changes delegate an existing directory, or make it contended if another mount keeps looking."""
        is_contended = self.dice.random() < 0.4
        for _ in range(30):
            self.step({"replace": 3, "rewrite": 1, "unlink": 1, "rename": 1}, mount, self.near(path))
            if is_contended and self.dice.random() < 0.3:
                self.steps.list_long((mount + 1) % len(self.bed.mounts), path)
        self.steps.unlink(mount, path)
        self.steps.rewrite(mount, path)

    def crowded_directory(self, _mount, path):
        """All mounts change one directory, so they cache only its permissions and its name. Those change too."""
        directory = f"{path.partition('/')[0]}/crowd{self.count}"

        def as_root(*call):
            self.call(Process(self.dice.choice(self.bed.mounts), ROOT), *call)

        as_root("mkdir", directory, 0o777)
        as_root("write_file", f"{directory}/keep", b"")
        for mount in self.dice.choices(self.bed.mounts, k=40):
            self.step(CROWD, mount, f"{directory}/{self.dice.choice(NAMES)}")
            if self.dice.random() < 0.15:
                as_root("chmod", directory, self.dice.choice([0o700, 0o755, 0o1777, 0o777, 0o777]))
            elif self.dice.random() < 0.1:
                as_root("rename", directory, f"{directory}+")
                self.steps.read_file(self.dice.choice(self.bed.mounts), f"{directory}/keep")
                directory += "+"
        as_root("chmod", directory, 0o777)
        self.directories.append(directory)
        return f"{directory}/{NAMES[0]}"

    def appends(self, mount, path):
        self.prepare(mount, path)
        if descriptor := self.steps.open(mount, path, "ac"):
            for _ in range(self.dice.choice([5, 30, 60])):
                self.steps.use(descriptor, "write", self.dice.randbytes(40))
            self.steps.note_change(mount)
            if self.dice.random() < 0.3:
                self.step(steps.NAME_CHANGES, mount, path)

    def extension(self, mount, path):
        self.prepare(mount, path)
        if descriptor := self.steps.open(mount, path, "+c"):
            for _ in range(self.dice.choice([1, 1, 3, 12])):
                self.steps.use(descriptor, "pwrite", self.steps.data(), self.steps.size(descriptor))
            self.steps.note_change(mount)

    def locks(self, mount, path):
        self.prepare(mount, path)
        family = self.dice.choice(["flock", "posix", "ofd"])
        if descriptor := self.steps.open(mount, path, "+c"):
            descriptor.lock_families.add(family)
            for _ in range(15):
                self.steps.use(descriptor, "lock", family, "unlock", 0, 8)
                self.steps.use(descriptor, "lock", family, "exclusive", 0, 8)
                self.steps.use(descriptor, "pwrite", self.dice.randbytes(300), self.steps.size(descriptor))
            self.steps.note_change(mount)
            for _ in range(4):
                self.steps.lock(self.dice.choice(self.bed.mounts), path)

    def journal(self, mount, path):
        self.prepare(mount, path)
        if descriptor := self.steps.open(mount, path, self.dice.choice(["+c", "ac"])):
            for _ in range(15):
                offset = self.steps.offset(self.steps.size(descriptor))
                self.steps.use(descriptor, "pwrite", self.dice.randbytes(200), offset)
                self.steps.use(descriptor, "fdatasync")
            self.steps.note_change(mount)

    def churn(self, mount, path):
        """Two mounts share a file before and after one of them has used many others."""
        other, opened = (mount + self.dice.choice([1, 2])) % len(self.bed.mounts), self.steps.opened_as
        self.steps.unlink(mount, path)
        self.call(Process(self.dice.choice(self.bed.mounts), FIRST), "write_file", path, self.steps.data(), True)
        for is_first in (True, False):
            if reader := self.steps.open(other, path, "r"):
                self.steps.use(reader, "read_all")
            if writer := self.steps.open(mount, path, self.dice.choice("+w")):
                self.steps.use(writer, "pwrite", self.dice.randbytes(3), 0)
                self.steps.use(writer, "fsync")
                self.steps.note_change(mount)
            if is_first:
                self.steps.read_file(mount, path)
                for descriptor in reversed(opened(path)):
                    self.steps.close(descriptor)
                self.call(Process(mount, FIRST), "create_many", f"churn{self.count}", CHURN_FILES)
                self.steps.open(mount, path, self.dice.choice("rrr+"))
                self.bed.inject_fault()
        self.inspect(path)


def plain(bed):
    bed.prepare_quotas()
    Round(bed).play()


def churn(bed):
    Round(bed).play(with_churn=True)


def quota(bed):
    round_ = Round(bed)
    bed.set_quota("quota")
    round_.play()


def owners(bed):
    round_ = Round(bed)
    round_.count_by_owner()
    round_.play()


CASES = {case.__name__: case for case in (plain, churn, quota, owners)}
