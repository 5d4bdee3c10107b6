"""Starts the servers of `share_clients.py` on the host, as in docs/shares.md. They need `compat/shares/sandbox.sh`."""

import shutil
import socket
import time
from pathlib import Path

from cluster import Cluster
from verdict import require

PORTS = {"smb": 445, "nfs": 2049}
# As in sandbox.sh.
USER, PASSWORD, UID, TEAM = "member", "secret", 52001, 52000
START_DEADLINE_S = 300


def start(cluster: Cluster, protocol: str, address: str) -> None:
    """Shares the new directory /PROTOCOL with the network of the host's address."""
    files, state = Path("/etc/dfs-share", protocol), f"/share-state/{protocol}"
    cluster.run("mkdir", "-p", f"/{protocol}", state)
    cluster.run("chown", f"{UID}:{TEAM}", f"/{protocol}")
    for key, flags in {"data": [f"--subtree=/{protocol}", "--with-history"], "state": [f"--subtree={state}"]}.items():
        cluster.run("cluster", "key", f"{protocol}-{key}", *flags)
        shutil.copytree(cluster.data / f"{protocol}-{key}", files / key)
    network = f"{address.rpartition('.')[0]}.0/24"
    (files / f"{protocol}.conf").write_bytes(cluster.run("share", protocol, f"/{protocol}", f"--allow={network}"))
    server = cluster.spawn(protocol, "share", "serve", protocol, protocol)
    deadline = time.monotonic() + START_DEADLINE_S
    while True:
        with socket.socket() as probe:
            if probe.connect_ex((address, PORTS[protocol])) == 0:
                return
        require(server.poll() is None and time.monotonic() < deadline, f"the {protocol} server did not start")
        time.sleep(0.1)
