"""The requests of a Windows desktop that smbclient cannot send, on one lasting connection."""

import uuid

from smbprotocol.connection import Connection
from smbprotocol.open import (
    CreateDisposition,
    LockFlags,
    Open,
    SMB2LockElement,
    SMB2QueryInfoRequest,
    SMB2QueryInfoResponse,
    SMB2SetInfoRequest,
)
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

from machines import ADDRESS, DEADLINE_S, Share

READ, WRITE, EXECUTE, ALL = 1 << 31, 1 << 30, 1 << 29, 1 << 28
IMPERSONATE, SHARE_ALL = 2, 7
SECURITY, OWNER_GROUP_AND_ACL = 3, 7


class Desktop:
    def __init__(self, share: Share, user: str = "member") -> None:
        self.connection = Connection(uuid.uuid4(), ADDRESS)
        self.connection.connect(timeout=DEADLINE_S)
        self.session = Session(self.connection, user, "secret", auth_protocol="ntlm")
        self.session.connect()
        self.tree = TreeConnect(self.session, rf"\\{ADDRESS}\{share.name}")
        self.tree.connect()

    def open(self, name: str, access: int = READ | WRITE, disposition: int = CreateDisposition.FILE_OPEN) -> Open:
        file = Open(self.tree, name)
        file.create(IMPERSONATE, access, 0, SHARE_ALL, disposition, 0)
        return file

    def create(self, name: str) -> Open:
        return self.open(name, ALL, CreateDisposition.FILE_CREATE)

    def copy_security(self, source: Open, target: Open) -> None:
        query, answer, change = SMB2QueryInfoRequest(), SMB2QueryInfoResponse(), SMB2SetInfoRequest()
        query["output_buffer_length"] = 4096
        answer.unpack(self.send_security(query, source))
        change["buffer"] = answer["buffer"].get_value()
        self.send_security(change, target)

    def send_security(self, request: SMB2QueryInfoRequest | SMB2SetInfoRequest, file: Open) -> bytes:
        request["info_type"], request["additional_information"] = SECURITY, OWNER_GROUP_AND_ACL
        request["file_id"] = file.file_id
        sent = self.connection.send(request, self.session.session_id, self.tree.tree_connect_id)
        return self.connection.receive(sent, timeout=DEADLINE_S)["data"].get_value()


def lock(file: Open, offset: int, length: int) -> None:
    element = SMB2LockElement()
    element["offset"], element["length"] = offset, length
    element["flags"] = LockFlags.SMB2_LOCKFLAG_EXCLUSIVE_LOCK | LockFlags.SMB2_LOCKFLAG_FAIL_IMMEDIATELY
    file.lock([element])
