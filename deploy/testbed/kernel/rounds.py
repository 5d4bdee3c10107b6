"""One round of the part `accidents`: a mount works alone and has an accident, the others go on, and all is checked."""

import itertools
import math
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import explanations
import jobs
from records import Accident
from shifts import Gate, Shift
from verdict import require, wait_until

JOBS_PER_VISIT = 2
INSPECTED_WORKLOADS = ("files", "secrets")


class Task(NamedTuple):
    """The work in one directory. `jobs` and `rivals` are the choices of a `Shift`, and `gate` is a `Gate`'s place."""

    workload: str
    is_private: bool
    jobs: list
    gate: object
    # What the other mounts run during the accident.
    rivals: list


class Plan(NamedTuple):
    # As in `Accident`.
    kind: str
    mount: int
    tasks: list
    # The time between the opening of the gates and a stop or kill. With None, the gates open afterwards.
    delay_s: float | None = None
    # Whether the mount is cut off during that time, so that the kill finds pending changes.
    is_cut_first: bool = False
    # Whether a killed mount starts again only after its lease has expired.
    returns_late: bool = False


class Round:
    def __init__(self, bed, name, plan):
        self.bed, self.plan = bed, plan
        self.others = [mount for mount in bed.mounts if mount != plan.mount]
        self.tasks = {f"{name}-{task.workload}{index}": task for index, task in enumerate(plan.tasks)}
        self.jobs = {directory: [] for directory in self.tasks}
        self.local = Path(tempfile.mkdtemp(dir=bed.local))
        self.local.chmod(0o777)
        self._numbers, self._agents = itertools.count(), {}

    def play(self):
        bed, plan = self.bed, self.plan
        self._prepare()
        try:
            accident = self._have_accident()
            self._finish(self._visit(bed.mounts, lambda task: task.jobs + task.rivals))
        finally:
            bed.trace[:] = sorted(bed.trace, key=lambda line: float(line.partition(" ")[0]))
        directories = list(self._final_states())
        if plan.kind == "mount":
            accident = accident._replace(is_reported=bed.cluster.warns_of_losses(plan.mount))
        found = explanations.violations(accident, directories)
        title = f"unexplained results after the accident `{plan.kind}` of m{plan.mount + 1}: {len(found)}"
        require(not found, "\n      ".join([title, *_first_of_each_directory(found)]))
        if accident.is_reported:
            bed.clear_losses(plan.mount)
        for agent in self._agents.values():
            agent.stop()

    def _agent(self, mount, directory):
        if (mount, directory) not in self._agents:
            self._agents[mount, directory] = self.bed.agent(mount)
            self._agents[mount, directory].chdir(directory)
        return self._agents[mount, directory]

    def _start(self, mount, directory, choices, loop, argument):
        agent = self._agent(mount, directory)
        shift = Shift(next(self._numbers), mount, choices, self.bed.dice.random(), self.local)
        agent.submit(f"the jobs in {directory}", loop, shift, argument)
        return directory, agent

    def _finish(self, running):
        for directory, agent in running:
            for job in agent.result():
                self.jobs[directory].append(job)
                self.bed.trace += [f"{step.start:.3f} {directory} {job.describe(step)}" for step in job.steps]

    def _visit(self, mounts, choices_of):
        return [
            self._start(mount, directory, choices_of(task), Shift.run, JOBS_PER_VISIT)
            for directory, task in self.tasks.items()
            for mount in mounts
            if choices_of(task)
        ]

    def _prepare(self):
        for directory, task in self.tasks.items():
            creator = self.plan.mount if task.is_private else self.others[0]
            agent = self.bed.agent(creator)
            agent.mkdir(directory, 0o777)
            agent.stop()
            self._agent(creator, directory).call(jobs.prepare)
        self._finish(self._visit(self.others[1:], lambda task: [] if task.is_private else task.jobs))

    def _work_alone(self):
        """Returns when every agent of the accident's mount is at its gate."""
        gates, running = [], []
        for number, (directory, task) in enumerate(self.tasks.items()):
            gates.append(Gate(self.local, number, task.gate))
            running.append(self._start(self.plan.mount, directory, task.jobs, Shift.run_into_accident, gates[-1]))
        wait_until("the jobs have warmed up", lambda: all(gate.warm.exists() for gate in gates))
        gates[0].approach.touch()
        wait_until("the jobs have reached their gates", lambda: all(gate.reached.exists() for gate in gates))
        return running, gates[0].opened

    def _have_accident(self):
        bed, plan, mount = self.bed, self.plan, self.plan.mount
        victims, opened = self._work_alone()
        start, silence = time.monotonic(), math.inf
        if plan.kind == "cut" or plan.is_cut_first:
            bed.cut_off(mount)
            silence = time.monotonic()
        if plan.delay_s is not None:
            opened.touch()
            time.sleep(plan.delay_s)
        end = time.monotonic()
        if plan.kind != "cut":
            {"stop": bed.stop_mount, "worker": bed.kill_worker, "mount": bed.kill_mount}[plan.kind](mount)
        opened.touch()
        if plan.kind in ("cut", "stop"):
            bed.wait_for_expiry(mount)
            self._finish(self._visit(self.others, lambda task: task.rivals))
            inspectors = self._inspect()
            end = time.monotonic()
            bed.end_outage(mount)
            self._finish(victims)
        else:
            bed.cluster.reconnect()
            if plan.kind == "mount":
                self._replace_mount(victims)
                victims = []
            if not plan.returns_late:
                self._finish(self._visit(self.others, lambda task: task.rivals) + victims)
            inspectors = self._inspect()
        bed.wait_until_writable(mount)
        is_reported = bed.has_reported_loss(mount)
        for directory in self.tasks if is_reported else []:
            self._agent(mount, directory).call(jobs.take_write_errors)
        settled = time.monotonic()
        (self.local / "settled").touch()
        self._finish(inspectors)
        has_rivals = any(task.rivals for task in plan.tasks)
        return Accident(plan.kind, mount, start, silence, end, settled, has_rivals, is_reported)

    def _replace_mount(self, victims):
        self._finish(victims)
        for directory in self.tasks:
            self._agents.pop((self.plan.mount, directory)).stop()
        if self.plan.returns_late:
            self._finish(self._visit(self.others, lambda task: task.rivals))
        self.bed.mount_again(self.plan.mount)

    def _inspect(self):
        """Another mount reads while the accident's mount recovers."""
        return [
            self._start(self.others[0], directory, [(jobs.inspect,)], Shift.run_until, self.local / "settled")
            for directory, task in self.tasks.items()
            if task.workload in INSPECTED_WORKLOADS
        ]

    def _final_states(self):
        """The accident's mount must see the same as another one."""
        readers = {
            name: [self._agent(mount, name) for mount in (self.others[0], self.plan.mount)] for name in self.tasks
        }
        for agent in itertools.chain(*readers.values()):
            agent.submit("read_entries", jobs.read_entries)
        for directory, task in self.tasks.items():
            entries, own = (agent.result() for agent in readers[directory])
            different = sorted(name for name in {*entries, *own} if entries.get(name) != own.get(name))
            require(not different, f"{directory}: the mounts disagree about {different}")
            require("shared" in entries, f"{directory}: the file `shared` is missing")
            yield explanations.Directory(directory, task.workload, task.is_private, self.jobs[directory], entries)


def _first_of_each_directory(messages):
    firsts = {}
    for message in messages:
        firsts.setdefault(message.partition(":")[0], message)
    return list(firsts.values())
