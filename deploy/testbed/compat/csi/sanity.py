"""Runs the csi-sanity program that the argument names, and prints its numbers."""

import re
import subprocess
import sys
from pathlib import Path

from driver import Driver

with Driver(Path.cwd()) as driver:
    flags = {
        "endpoint": driver.endpoint("node"),
        "controllerendpoint": driver.endpoint("controller"),
        "mountdir": driver.dir / "target",
        "stagingdir": driver.dir / "staging",
    }
    command = [sys.argv[1], "--ginkgo.no-color", *(f"--csi.{name}={value}" for name, value in flags.items())]
    ran = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    print(ran.stdout)
    ran.check_returncode()
    assert driver.mounts() == []
passed, skipped = re.search(r"(\d+) Passed .* (\d+) Skipped", ran.stdout).groups()
print(f"result: {passed} passed, {skipped} skipped")
