"""The loops in which agents run jobs before, during and after an accident. Flags in a local directory pace them."""

import itertools
import random
import time
from pathlib import Path
from typing import NamedTuple

import jobs

# A mount gets its delegations and its session journal within this many jobs.
WARM_UP_JOBS = 16
# On a busy machine the warm-up ends after this time instead.
WARM_UP_S = 6
JOBS_AFTER_GATE = 3
PAUSE_S = 0.01
# Often enough for a mount to keep its delegations.
IDLE_PAUSE_S = 0.2


class Shift(NamedTuple):
    """The jobs of one agent. `choices` has tuples of a function of `jobs` and its arguments."""

    number: int
    mount: int
    choices: list
    seed: float
    local: Path

    def _jobs(self, gate=None):
        dice, job = random.Random(self.seed), None
        for count in itertools.count():
            # Eight characters, which sort by the count.
            recorder = jobs.Recorder(f"{count:04}j{self.number:03}", self.mount, self.local, job, gate)
            job = recorder.run(*dice.choice(self.choices))
            yield job

    def run(self, count):
        return list(itertools.islice(self._jobs(), count))

    def run_until(self, flag):
        done = []
        for job in self._jobs():
            done.append(job)
            if flag.exists():
                break
            time.sleep(PAUSE_S)
        return done

    def run_into_accident(self, gate):
        """Works until all agents are warm, waits at the gate, and then runs a few more jobs, up to the first error."""
        done, remaining, deadline = [], JOBS_AFTER_GATE, time.monotonic() + WARM_UP_S
        for job in self._jobs(gate):
            done.append(job)
            is_warm = len(done) >= WARM_UP_JOBS or time.monotonic() > deadline
            if is_warm:
                gate.warm.touch()
            remaining -= gate.opened.exists()
            if remaining == 0 or any(step.error for step in job.steps):
                break
            is_idle = is_warm and not gate.approach.exists()
            time.sleep(IDLE_PAUSE_S if is_idle else PAUSE_S)
            gate.between_jobs()
        gate.warm.touch()
        gate.reached.touch()
        return done


class Gate:
    """Holds an agent before one of its calls, so that the accident meets the job at a chosen step.

    `place` is the name of a step or a number of calls. With None, the agent runs on and the accident meets it anywhere.
    """

    def __init__(self, flags, number, place):
        self.approach, self.opened = flags / "approach", flags / "opened"
        self.warm, self.reached = flags / f"warm{number}", flags / f"reached{number}"
        self._place, self._calls = place, None

    def between_jobs(self):
        if self._calls is None and self.approach.exists():
            self._calls = 0
            if self._place is None:
                self.reached.touch()

    def before_call(self, name):
        if self._calls is None:
            return
        if self._place in (name, self._calls):
            self.reached.touch()
            while not self.opened.exists():
                time.sleep(PAUSE_S)
        self._calls += 1
