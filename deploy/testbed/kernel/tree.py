"""The case `tree` of the part `model`: random changes of nested directories, symbolic links and hard links.

Root makes all calls. Phases in which all mounts work alternate with phases in which one mount works in delegated directories.
"""

import calls
from agent import ROOT
from twins import Process, Twins
from verdict import expect

TOP = "tree"
# There are few names, so that the steps often meet on the same one.
NAMES = ["a", "b", "c", "ö with spaces"]
PHASES, STEPS_PER_PHASE = 8, 50
MOST_DIRECTORIES = 12
# A mount asks for the delegation of an existing directory after fewer changes than this.
STREAK = 10
CHANGES = {"mkdir": 14, "rmdir": 7, "rename": 20, "symlink": 6, "link": 5, "unlink": 6, "write": 12}
STEPS = CHANGES | {"chmod": 3, "set_time": 3, "look": 20}


class Tree:
    """Each step chooses its paths from the seed and from the local file system alone. Many steps must fail."""

    def __init__(self, bed):
        self.bed, self.dice, self.twins = bed, bed.dice, Twins(bed)
        self.mount = 0
        self.call("mkdir", TOP, 0o777)

    def call(self, name, *arguments):
        return self.twins.call(Process(self.mount, ROOT), name, *arguments)

    def play(self):
        fault_at = self.dice.randrange(PHASES * STEPS_PER_PHASE)
        for phase in range(PHASES):
            mounts = [self.dice.choice(self.bed.mounts)] if phase % 2 else self.bed.mounts
            if len(mounts) == 1:
                self.mount = mounts[0]
                self.get_delegation()
            for step in range(STEPS_PER_PHASE):
                if phase * STEPS_PER_PHASE + step == fault_at:
                    self.bed.inject_fault()
                self.mount = self.dice.choice(mounts)
                getattr(self, self.dice.choices(list(STEPS), list(STEPS.values()))[0])()
        self.compare_all()

    def get_delegation(self):
        path = f"{self.dice.choice(self.directories())}/streak"
        for _ in range(STREAK // 2):
            self.call("symlink", "target", path)
            self.call("unlink", path)

    def compare_all(self):
        paths = [TOP, *self.paths()]
        for mount in self.bed.mounts:
            self.mount = mount
            for path in paths:
                self.examine(path)
        # The local file system has other values for these, so the mounts must only agree with each other.
        agents = [self.bed.agent(mount, ROOT) for mount in self.bed.mounts]
        for path in paths:
            first, *others = (agent.lstat_unportable(path) for agent in agents)
            for agent, found in zip(agents[1:], others, strict=True):
                expect(f"{agent.name}: the inode, mtime, ctime and blocks of {path}", found, first)

    def examine(self, path):
        self.call("lstat", path)
        if (self.bed.local / path).is_symlink():
            self.call("readlink", path)
        self.call("list_long" if (self.bed.local / path).is_dir() else "read_file", path)

    # The choice of paths

    def is_directory(self, path):
        return (self.bed.local / path).is_dir() and not (self.bed.local / path).is_symlink()

    def paths(self, directory=TOP):
        found = []
        for name in sorted(entry.name for entry in (self.bed.local / directory).iterdir()):
            path = f"{directory}/{name}"
            found += [path, *(self.paths(path) if self.is_directory(path) else [])]
        return found

    def directories(self):
        return [TOP, *filter(self.is_directory, self.paths())]

    def any_path(self):
        return f"{self.dice.choice(self.directories())}/{self.dice.choice(NAMES)}"

    def used_path(self):
        """Usually a path that exists."""
        paths = self.paths()
        return self.dice.choice(paths) if paths and self.dice.random() < 0.9 else self.any_path()

    # The steps

    def mkdir(self):
        if len(self.directories()) < MOST_DIRECTORIES:
            self.call("mkdir", self.any_path(), 0o755)
        else:
            self.rmdir()

    def rmdir(self):
        self.call("rmdir", self.used_path())

    def rename(self):
        source, target = self.used_path(), self.dice.choice([self.used_path, self.any_path])()
        self.call("rename_after_moves", source, target, self.dice.choice([0, 0, calls.NOREPLACE, calls.EXCHANGE]))

    def symlink(self):
        """No target has `..`, so no link leads out of the tree, wherever it is moved."""
        self.call("symlink", "/".join(self.dice.choices(NAMES, k=self.dice.randint(1, 2))), self.any_path())

    def link(self):
        self.call("link", self.used_path(), self.any_path())

    def unlink(self):
        self.call("unlink", self.used_path())

    def write(self):
        data = self.dice.randbytes(self.dice.choice([1, 700, 5 * calls.PAGE]))
        self.call("write_file", self.any_path(), data, self.dice.random() < 0.1)

    def chmod(self):
        self.call("chmod", self.used_path(), self.dice.randrange(0o2000))

    def set_time(self):
        self.call("set_mtime", self.used_path(), self.dice.randrange(10**18, 14 * 10**17))

    def look(self):
        self.examine(self.used_path())


def tree(bed):
    Tree(bed).play()


CASES = {"tree": tree}
