"""Runs the manual's script that copies the change feed into Kafka, and kills it between changes."""

import json
import os
import subprocess
from pathlib import Path

from processes import DEADLINE_S, kill, wait_until, with_descendants
from servers import HOST, Kafka

MANUAL = Path(__file__).parents[4] / "docs" / "snapshots.md"


def test_the_topic_has_each_change_once_and_in_order_across_restarts() -> None:
    local = Path("feed").absolute()
    local.mkdir()
    (local / "dfs").symlink_to(os.environ["DFS_PROGRAM"])
    server = Kafka(local / "data", local)
    script = MANUAL.read_text().split("```bash\n")[1].split("```")[0]
    env = {**os.environ, "BROKER": f"{HOST}:{server.port}", "TOPIC": "records", "DIRECTORY": "/feed"}
    env["PATH"] = f"{local}:{env['PATH']}"
    created: list[str] = []

    def run(*words: str) -> str:
        return subprocess.check_output(words, env=env, text=True, timeout=DEADLINE_S)

    def has_all() -> bool:
        lines = run("kcat", "-b", env["BROKER"], "-t", "records", "-C", "-e", "-q").splitlines()
        paths = [event["path"] for event in map(json.loads, lines) if event["change"] != "checkpoint"]
        assert paths == created[: len(paths)]
        return bool(lines) and paths == created

    def create() -> None:
        paths = [f"/feed/{len(created) + number}" for number in range(20)]
        run("dfs", "mkdir", *paths)
        created.extend(paths)

    run("dfs", "config", "set", "change-feed-hours", "1")
    run("dfs", "mkdir", "/feed")
    try:
        server.prepare()
        server.start()
        for _ in range(2):
            with subprocess.Popen(["bash", "-c", script], env=env) as copier:
                try:
                    wait_until("the script has caught up", has_all)
                    create()
                    wait_until("the topic has the new changes", has_all)
                finally:
                    kill(with_descendants(copier.pid))
            create()
    finally:
        server.stop()
        run("dfs", "config", "set", "change-feed-hours", "off")
