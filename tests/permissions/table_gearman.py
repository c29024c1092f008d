"""Every gearman packet and text command.

The protocol has no login. For each request, the user `default` gets the rules of the user under test.
"""

import re
import socket
import struct

from tests.permissions.driver import (
    ADMIN_ONLY,
    ANONYMOUS,
    CANARY,
    LISTING,
    LOGIN,
    PASSWORD,
    READ,
    RULES,
    WRITE,
    Outcome,
    Protocol,
    Row,
    World,
    find_in_source,
    split_rows,
)

# Steps are separated by " > ", and the last one names the operation. Packets begin with a capital letter.
WORKER = "CanDo queue > GrabJob"
TABLE = {
    LOGIN: """
        EchoReq x; OptionReq exceptions; AllYours; SetClientId x; CantDo queue; ResetAbilities; PreSleep; GrabJob
        version; getpid; workers
    """,
    LISTING: "status; prioritystatus; show jobs; show unique jobs",
    READ: "GetStatus $handle; GetStatusUnique unique",
    WRITE: f"""
        SubmitJob queue u x; SubmitJobHigh queue u x; SubmitJobLow queue u x; SubmitJobEpoch queue u 1 x
        SubmitJobBg queue u x; SubmitJobHighBg queue u x; SubmitJobLowBg queue u x
        {WORKER}; {WORKER}Uniq; {WORKER}All; CanDo queue > PreSleep
        {WORKER} > WorkStatus $handle 1 2; {WORKER} > WorkData $handle x; {WORKER} > WorkWarning $handle x
        {WORKER} > WorkComplete $handle x; {WORKER} > WorkFail $handle; {WORKER} > WorkException $handle x
        maxqueue queue 5; cancel job $handle
    """,
    ADMIN_ONLY: "CanDo queue; CanDoTimeout queue 1000",
}
# These are refused for every user.
UNSUPPORTED = """
    SubmitJobSched; SubmitReduceJob; SubmitReduceJobBackground; Noop; JobCreated; NoJob; JobAssign; JobAssignUniq
    JobAssignAll; EchoRes; Error; StatusRes; StatusResUnique; OptionRes
"""
NUMBERS = {one[0]: int(one[1]) for one in find_in_source("wire/src/gearman.rs", r'\n +(\w+) = (\d+), "')}
# A job that the user may not read is reported as unknown.
UNKNOWN_STATUS = re.compile(rb"\0RES\0\0\0[\x14\x2a].{4}[^\0]*\0[0]\0", re.DOTALL)


def operation_of(request: str) -> str:
    words = request.rpartition(" > ")[2].split()
    return " ".join(words[: {"show": 3, "cancel": 2}.get(words[0], 1)])


def encode(step: str) -> bytes:
    name, *arguments = step.split()
    if name not in NUMBERS:
        return step.encode() + b"\n"
    data = "\0".join(arguments).encode()
    return b"\0REQ" + struct.pack(">II", NUMBERS[name], len(data)) + data


class Gearman(Protocol):
    name, ports = "gearman", ("gearman",)
    rows = (
        *(Row(operation_of(text), access, text) for access, texts in TABLE.items() for text in split_rows(texts)),
        *(Row(name, LOGIN, name, fails=True) for name in split_rows(UNSUPPORTED)),
    )

    def operations(self, world: World) -> set[str]:
        arms = find_in_source("gearman/src/text.rs", r'\n +\[(b".*?)\] =>')
        return set(NUMBERS) | {" ".join(re.findall(r'b"(\w+)"', arm)) for arm in arms}

    def reset(self, world: World) -> None:
        world.reset()
        world.call("ADDJOB", f"{CANARY}:queue", "x", 0, "KEY", CANARY)
        _, number, queue = world.values["job"].split("-")
        world.values["handle"] = f"H:{number}:{queue}"

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        if user != ANONYMOUS:
            world.call("ACL", "SETUSER", "default", "reset", "on", "nopass", *RULES[user].split())
        try:
            with socket.create_connection(("127.0.0.1", world.server.ports["gearman"]), 60) as peer:
                peer.sendall(b"".join(map(encode, world.fill(row.request).split(" > "))))
                # The server closes the connection after it has returned the worker's jobs.
                peer.shutdown(socket.SHUT_WR)
                received = b"".join(iter(lambda: peer.recv(1 << 16), b""))
        finally:
            world.call("ACL", "SETUSER", "default", "reset", "on", f">{PASSWORD}", *RULES["default"].split())
        if b"NOPERM" in received or b"NOAUTH" in received or UNKNOWN_STATUS.match(received):
            return Outcome.DENIED, received
        has_failed = received.startswith(b"ERR") or b"\0RES" + struct.pack(">I", NUMBERS["Error"]) in received
        return Outcome.FAILED if has_failed else Outcome.OK, received


PROTOCOLS = [Gearman()]
