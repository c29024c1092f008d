"""A raw gearman client and the packet types of the protocol."""

import socket
import struct
from typing import Any

CAN_DO = 1
CANT_DO = 2
RESET_ABILITIES = 3
PRE_SLEEP = 4
NOOP = 6
SUBMIT_JOB = 7
JOB_CREATED = 8
GRAB_JOB = 9
NO_JOB = 10
JOB_ASSIGN = 11
WORK_STATUS = 12
WORK_COMPLETE = 13
WORK_FAIL = 14
GET_STATUS = 15
ECHO_REQ = 16
ECHO_RES = 17
SUBMIT_JOB_BG = 18
ERROR = 19
STATUS_RES = 20
SUBMIT_JOB_HIGH = 21
SET_CLIENT_ID = 22
CAN_DO_TIMEOUT = 23
ALL_YOURS = 24
WORK_EXCEPTION = 25
OPTION_REQ = 26
OPTION_RES = 27
WORK_DATA = 28
WORK_WARNING = 29
GRAB_JOB_UNIQ = 30
JOB_ASSIGN_UNIQ = 31
SUBMIT_JOB_HIGH_BG = 32
SUBMIT_JOB_LOW = 33
SUBMIT_JOB_LOW_BG = 34
SUBMIT_JOB_SCHED = 35
SUBMIT_JOB_EPOCH = 36
SUBMIT_REDUCE_JOB = 37
SUBMIT_REDUCE_JOB_BACKGROUND = 38
GRAB_JOB_ALL = 39
GET_STATUS_UNIQUE = 41
STATUS_RES_UNIQUE = 42


class Gearman:
    """A connection that may be a client, a worker and an administrator."""

    def __init__(self, port: int, host: str = "127.0.0.1") -> None:
        self.socket = socket.create_connection((host, port), 60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def send(self, kind: int, *arguments: object) -> None:
        """Sends a packet."""
        data = b"\0".join(one if isinstance(one, bytes) else str(one).encode() for one in arguments)
        self.socket.sendall(b"\0REQ" + struct.pack(">II", kind, len(data)) + data)

    def read(self) -> tuple[Any, ...]:
        """The next packet: its type, then its arguments."""
        head = self.file.read(12)
        assert len(head) == 12, "the connection was closed"
        assert head[:4] == b"\0RES"
        kind, length = struct.unpack(">II", head[4:])
        data = self.file.read(length)
        return (kind, *data.split(b"\0")) if length else (kind,)

    def request(self, kind: int, *arguments: object) -> tuple[Any, ...]:
        """Sends a packet and reads the reply."""
        self.send(kind, *arguments)
        return self.read()

    def submit(self, kind: int, *arguments: object) -> bytes:
        """Adds a job. Returns its handle."""
        kind, handle = self.request(kind, *arguments)
        assert kind == JOB_CREATED
        assert len(handle) < 64, handle
        return bytes(handle)

    def line(self, text: str) -> str:
        """Sends a line. Returns the first line of the reply."""
        self.socket.sendall(text.encode() + b"\n")
        return self.file.readline().decode().rstrip()

    def lines(self, text: str) -> list[str]:
        """Sends a line. Returns the reply up to its dot."""
        found = [self.line(text)]
        while found[-1] != ".":
            found.append(self.file.readline().decode().rstrip())
        return found[:-1]

    def close(self) -> None:
        """Disconnects."""
        self.socket.close()
        self.file.close()
