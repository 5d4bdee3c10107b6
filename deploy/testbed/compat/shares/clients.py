"""The same operations through Samba's smbclient and through libnfs. Each has a connection of its own."""

import subprocess
import sys
from pathlib import Path
from tempfile import NamedTemporaryFile

from machines import ADDRESS, DEADLINE_S, TEAM, USERS, Share
from nfs4 import OpenFile

# libnfs 4.0 cannot encode a request of NFS 4 that exceeds 4 KiB.
LIBNFS_WRITE_MAX = 3000
BLOCK = 256 << 10


class ClientError(OSError):
    pass


def run(*command: str, data: bytes = b"") -> bytes:
    done = subprocess.run(command, input=data, capture_output=True, timeout=DEADLINE_S, check=False)
    # smbclient exits with 0 after some errors.
    if done.returncode != 0 or b"NT_STATUS_" in done.stdout + done.stderr:
        raise ClientError(done.stdout[-500:] + done.stderr)
    return done.stdout


class Smb:
    def __init__(self, share: Share, user: str = "member") -> None:
        self.line = ["smbclient", f"//{ADDRESS}/{share.name}", f"--user={user}%secret", "--timeout=90"]

    def command(self, text: str, data: bytes = b"") -> str:
        return run(*self.line, "-c", text, data=data).decode()

    def mkdir(self, path: str) -> None:
        self.command(f'mkdir "{path}"')

    def put(self, path: str, data: bytes) -> None:
        with NamedTemporaryFile() as file:
            Path(file.name).write_bytes(data)
            self.command(f'put {file.name} "{path}"')

    def get(self, path: str) -> bytes:
        with NamedTemporaryFile() as file:
            self.command(f'get "{path}" {file.name}')
            return file.read()

    def listing(self) -> str:
        return self.command("ls")


class Nfs:
    def __init__(self, share: Share, user: str = "member", group: int | None = None) -> None:
        group = group or (TEAM if user in ("member", "colleague") else USERS[user])
        self.share = share.name
        self.url = f"nfs://{ADDRESS}/{share.name}?version=4&uid={USERS[user]}&gid={group}"
        self.line = [sys.executable, "-S", str(Path(__file__).with_name("libnfs.py")), self.url]

    def mkdir(self, path: str) -> None:
        run(*self.line, "mkdir", f"/{path}")

    def chmod(self, path: str, mode: int) -> None:
        run(*self.line, "chmod", f"/{path}", data=str(mode).encode())

    def link(self, path: str, new: str) -> None:
        run(*self.line, "link", f"/{path}", data=f"/{new}".encode())

    def put(self, path: str, data: bytes) -> None:
        run(*self.line, "put", f"/{path}", data=data[:LIBNFS_WRITE_MAX])
        if len(data) > LIBNFS_WRITE_MAX:
            file = OpenFile(self.share, path)
            for offset in range(LIBNFS_WRITE_MAX, len(data), BLOCK):
                file.write_unstable(offset, data[offset : offset + BLOCK])

    def get(self, path: str) -> bytes:
        return run(*self.line, "get", f"/{path}")

    def listing(self) -> str:
        return run("nfs-ls", self.url).decode()


def client_of(share: Share, user: str = "member") -> Smb | Nfs:
    return Smb(share, user) if share.protocol == "smb" else Nfs(share, user)
