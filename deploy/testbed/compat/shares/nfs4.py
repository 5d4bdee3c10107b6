"""The requests of NFS 4.0 (RFC 7530) for what Debian's libnfs cannot do: large writes, locks and reclaims."""

import os
import socket
import struct
from contextlib import suppress

from machines import ADDRESS, DEADLINE_S, PORTS, TEAM, USERS

GETFH, LOOKUP, OPEN, OPEN_CONFIRM, PUTFH, PUTROOTFH = 10, 15, 18, 20, 22, 24
SETCLIENTID, SETCLIENTID_CONFIRM, WRITE = 35, 36, 38
GETATTR, LOCK, LOCKU = 9, 12, 14
LAST_FRAGMENT = 1 << 31
DENIED, IN_GRACE = 10010, 10013
WRITE_LOCK = 2


def words(*numbers: int) -> bytes:
    return struct.pack(f">{len(numbers)}I", *numbers)


def opaque(data: bytes) -> bytes:
    return words(len(data)) + data + bytes(-len(data) % 4)


def compound(*operations: bytes) -> bytes:
    """Returns the result of the last operation. The others must have only a status."""
    credentials = words(0) + opaque(b"test") + words(USERS["member"], TEAM, 0)
    call = os.urandom(4) + words(0, 2, 100003, 4, 1, 1) + opaque(credentials) + words(0, 0)
    call += opaque(b"") + words(0, len(operations)) + b"".join(operations)
    with socket.socket() as connection, connection.makefile("rb") as replies:
        for port in range(600, 1024):
            with suppress(OSError):
                connection.bind((ADDRESS, port))
                break
        # Frees the privileged port at once.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.settimeout(DEADLINE_S)
        connection.connect((ADDRESS, PORTS["nfs"]))
        connection.sendall(words(LAST_FRAGMENT | len(call)) + call)
        reply = replies.read(int.from_bytes(replies.read(4)) & ~LAST_FRAGMENT)
    if reply[8:28] != bytes(20):
        raise OSError(int.from_bytes(reply[24:28]), "the NFS request failed")
    return reply[36 + 8 * len(operations) :]


class OpenFile:
    def __init__(self, share: str, path: str) -> None:
        *parents, name = [share, *path.split("/")]
        self.client_name = os.urandom(8).hex().encode()
        directory = [words(PUTROOTFH), *(words(LOOKUP) + opaque(parent.encode()) for parent in parents)]
        self.select = words(PUTFH) + compound(*directory, words(LOOKUP) + opaque(name.encode()), words(GETFH))
        self.open(directory, words(0) + opaque(name.encode()))

    def reclaim(self) -> None:
        self.open([self.select], words(1, 0))

    def open(self, place: list[bytes], claim: bytes) -> None:
        callback = words(0) + opaque(b"tcp") + opaque(f"{ADDRESS}.0.0".encode()) + words(0)
        client = compound(words(SETCLIENTID) + bytes(8) + opaque(self.client_name) + callback)
        compound(words(SETCLIENTID_CONFIRM) + client)
        opened = compound(*place, words(OPEN, 0, 3, 0) + client[:8] + opaque(b"owner") + words(0) + claim)
        self.state, must_confirm = opened[:16], opened[39] & 2
        self.client, self.sequence = client[:8], 1 if must_confirm else 0
        if must_confirm:
            self.state = compound(self.select, words(OPEN_CONFIRM) + self.state + words(1))

    def write_unstable(self, offset: int, data: bytes) -> None:
        written = compound(self.select, words(WRITE) + self.state + words(0, offset, 0) + opaque(data))
        assert written[:4] == words(len(data))

    def mode(self) -> int:
        return int.from_bytes(compound(self.select, words(GETATTR, 2, 0, 1 << 1))[-4:])

    def lock(self, offset: int, length: int) -> bytes:
        """Locks for a new owner, and returns the request that unlocks."""
        self.sequence += 1
        extent, owner = words(0, offset, 0, length), self.client + opaque(os.urandom(8))
        locker = words(1, self.sequence) + self.state + words(0) + owner
        state = compound(self.select, words(LOCK, WRITE_LOCK, 0) + extent + locker)
        return words(LOCKU, WRITE_LOCK, 1) + state + extent
