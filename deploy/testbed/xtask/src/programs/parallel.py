"""Four MPI ranks share one file through two mounts: parallel.py JOB DIR1 DIR2."""

import os
import sys
import traceback

import h5py
import netCDF4
import numpy as np
from mpi4py import MPI
from numpy.testing import assert_array_equal

WORLD = MPI.COMM_WORLD
RANK, RANKS = WORLD.rank, WORLD.size
ROWS, WIDTH = 10, 100
MINE = slice(RANK * WIDTH, (RANK + 1) * WIDTH)
TABLE = np.arange(1, ROWS * RANKS * WIDTH + 1, dtype="i4").reshape(ROWS, -1)
NOBODY = 65534


def sync_barrier_sync(file):
    file.Sync()
    WORLD.Barrier()
    file.Sync()


def neighbours(path):
    """Each rank rewrites its block and reads the next rank's."""
    file = MPI.File.Open(WORLD, path, MPI.MODE_CREATE | MPI.MODE_RDWR)
    other, found = (RANK + 1) % RANKS, np.zeros(1000, "u1")
    for step in range(1, 6):
        file.Write_at(RANK * found.size, np.full_like(found, 10 * step + RANK))
        sync_barrier_sync(file)
        file.Read_at(other * found.size, found)
        assert_array_equal(found, 10 * step + other)
        sync_barrier_sync(file)
    file.Close()


def columns(path):
    """A collective write reads the gaps between its columns, and writes them back."""
    file = MPI.File.Open(WORLD, path, MPI.MODE_CREATE | MPI.MODE_RDWR)
    stride = (RANKS + 1) * WIDTH
    column = MPI.BYTE.Create_vector(ROWS, WIDTH, stride).Commit()
    for step in (10, 20):
        file.Set_view(0)
        for row in range(ROWS if RANK == 1 else 0):
            last = np.full(WIDTH, step + RANKS, "u1")
            file.Write_at(row * stride + RANKS * WIDTH, last)
        sync_barrier_sync(file)
        file.Set_view(RANK * WIDTH, MPI.BYTE, column)
        file.Write_all(np.full(ROWS * WIDTH, step + RANK, "u1"))
        sync_barrier_sync(file)
    file.Close()
    row = np.repeat(20 + np.arange(RANKS + 1), WIDTH)
    assert_array_equal(np.fromfile(path, "u1"), np.tile(row, ROWS))


def hdf5(path):
    with h5py.File(path, "w", driver="mpio", comm=WORLD) as file:
        shape = (0, RANKS * WIDTH)
        data = file.create_dataset(
            "d", shape, "i4", maxshape=(None, None), chunks=(5, shape[1]), fillvalue=-1
        )
        for row in range(ROWS):
            data.resize(row + 1, axis=0)
            data[row, MINE] = TABLE[row, MINE]
    WORLD.Barrier()
    with h5py.File(path) as file:
        assert_array_equal(file["d"][:], TABLE)


def netcdf(path):
    """Rank 0 fills each new chunk before the others write into it."""
    with netCDF4.Dataset(path, "w", parallel=True, comm=WORLD) as file:
        file.createDimension("t", None)
        file.createDimension("x", RANKS * WIDTH)
        data = file.createVariable("d", "i4", ("t", "x"), chunksizes=(5, RANKS * WIDTH))
        data.set_collective(True)
        for row in range(ROWS):
            data[row, MINE] = TABLE[row, MINE]
    WORLD.Barrier()
    with netCDF4.Dataset(path) as file:
        assert_array_equal(file["d"][:].filled(0), TABLE)


def swmr(path):
    """Rank 0 appends rows, and the others see each one after its flush."""
    if RANK == 0:
        file = h5py.File(path, "w", libver="latest")
        file.create_dataset("d", (0, RANKS * WIDTH), "i4", maxshape=(None, None))
        file.swmr_mode = True
    WORLD.Barrier()
    if RANK != 0:
        file = h5py.File(path, libver="latest", swmr=True)
    data = file["d"]
    for row in range(ROWS):
        if RANK == 0:
            data.resize(row + 1, axis=0)
            data[row] = TABLE[row]
            data.flush()
        WORLD.Barrier()
        if RANK != 0:
            data.refresh()
        assert_array_equal(data[:], TABLE[: row + 1])
        WORLD.Barrier()
    file.close()


def abort(*error):
    """Ends the other ranks too, which would wait at a barrier."""
    os.seteuid(0)
    traceback.print_exception(*error)
    WORLD.Abort(1)


if __name__ == "__main__":
    sys.excepthook = abort
    # MPI requires one name on all ranks.
    os.chdir(sys.argv[2 + RANK % 2])
    # Only now, because the interpreter may be in a directory that only root can read.
    os.setegid(NOBODY)
    os.seteuid(NOBODY)
    globals()[sys.argv[1]](sys.argv[1])
    os.seteuid(0)
