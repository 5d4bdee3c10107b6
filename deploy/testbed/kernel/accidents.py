"""The random model of the part `accidents`. The seed chooses the jobs, the accidents, and the steps at which they meet."""

import jobs
from rounds import Plan, Round, Task

FAMILIES, RELEASES = ("flock", "posix", "ofd"), ("unlock", "close")
# No job has more calls.
MOST_CALLS = 9


def _choices(dice):
    """The jobs of each workload. Those of one directory agree on the family of their locks."""
    family, other_family = dice.choice(FAMILIES), dice.choice(FAMILIES)
    return {
        "numbers": [
            (jobs.take_number, family, means, release)
            for means in ("file", "rename", "symlink")
            for release in RELEASES
        ],
        "counter": [(jobs.increment, other_family, release) for release in RELEASES],
        "claims": [(jobs.claim, means) for means in jobs.CLAIM_MEANS],
        "files": [(jobs.move_in,), *((jobs.publish, means) for means in ("file", "symlink", "rename"))],
        "secrets": [(jobs.protect, "new"), (jobs.protect, "old")],
        "log": [(jobs.append,)] * 3 + [(jobs.edit,)],
        "names": [(jobs.change_names,)],
    }


def _plan(bed, kind):
    """A conflict or a lost lock excuses many losses, so some rounds have few workloads, and some have no rivals."""
    dice, tasks = bed.dice, []
    rival_share, choices = dice.choice([0, 0.4, 0.7, 1]), _choices(dice)
    for workload in dice.sample(sorted(choices), dice.randint(3, len(choices))):
        gate = dice.randrange(MOST_CALLS) if dice.random() < 0.8 else None
        rivals = choices[workload] if dice.random() < rival_share else []
        tasks.append(Task(workload, dice.random() < 0.5, choices[workload], gate, rivals))
    is_cut_first = kind in ("worker", "mount") and dice.random() < 0.5
    delay_s = dice.uniform(0.1, 1) if is_cut_first else dice.choice([None, dice.uniform(0, 0.05), dice.uniform(0, 0.3)])
    returns_late = kind == "mount" and dice.random() < 0.25
    return Plan(kind, dice.choice(bed.mounts), tasks, delay_s, is_cut_first, returns_late)


def jobs_survive_random_accidents(bed):
    kinds = [bed.dice.choice(["cut", "cut", "cut", "stop"]), "worker", "mount"]
    bed.dice.shuffle(kinds)
    plans = [_plan(bed, kind) for kind in kinds]
    for number, plan in enumerate(plans, 1):
        Round(bed, f"round{number}", plan).play()


CASES = {"random": jobs_survive_random_accidents}
