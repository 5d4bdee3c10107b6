"""Makes the same changes in a directory of a mount and in a local one, until the file `stop` exists. No call may fail."""

import itertools
import sys
import time
from pathlib import Path

for number in itertools.count():
    for top in map(Path, sys.argv[1:]):
        directory = top / str(number // 8)
        if number % 8 == 0:
            directory.mkdir()
        (directory / str(number)).write_text(f"{number}\n" * 100)
        with (top / "log").open("a") as log:
            log.write(f"{number}\n")
        if number % 8 == 3:
            (directory / str(number - 1)).unlink()
        if number % 8 == 5:
            (directory / str(number)).rename(top / "latest")
    if Path("stop").exists():
        break
    time.sleep(0.1)
