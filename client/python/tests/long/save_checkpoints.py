"""One of two ranks that save two checkpoints. Rank 1 is killed when it has written half of its second file."""

import os
import signal
import sys

import torch
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint._fsspec_filesystem import FsspecWriter

import dfs

group, url, rank = sys.argv[1:]
write = dfs.Writer.write


def write_or_die(file, data):
    if file.path.endswith("/killed/__1_0.distcp") and file.tell() > 8 << 20:
        os.kill(os.getpid(), signal.SIGKILL)
    return write(file, data)


dfs.Writer.write = write_or_die
os.environ["GLOO_SOCKET_IFNAME"] = "lo"
torch.distributed.init_process_group("gloo", f"file://{group}", rank=int(rank), world_size=2)
state = {f"{rank}.{layer}": torch.full([1 << 20], float(f"{rank}.{layer}")) for layer in range(4)}
for name in ("complete", "killed"):
    dcp.save(state, storage_writer=FsspecWriter(f"{url}/{name}", sync_files=False))
