"""A scripted primary that also answers the transactions in which a replica fetches stale keys."""

import socket

from .primary import REPLICATION_ID, ScriptedPrimary


def _bulk(data: bytes | None) -> bytes:
    return b"$-1\r\n" if data is None else b"$%d\r\n%s\r\n" % (len(data), data)


class DumpingPrimary(ScriptedPrimary):
    """Claims to have `values` at `offset`, whatever it has sent."""

    def __init__(self) -> None:
        # The payload and the expiry time of each key, by database and name.
        self.values: dict[tuple[int, bytes], tuple[bytes, int]] = {}
        self.offset = 0
        self.dump_error: bytes | None = None
        self.fetched: set[tuple[int, bytes]] = set()
        self._queued: dict[socket.socket, list[list[bytes]]] = {}
        super().__init__()

    def answer(self, peer: socket.socket, args: list[bytes]) -> bytes:
        if args[0] == b"HELLO":
            return b"*2\r\n" + _bulk(b"version") + _bulk(b"8.8.0")
        if args[0] == b"EXEC":
            return self._run(self._queued.pop(peer))
        if args[0] == b"DUMP" and self.dump_error:
            return b"-%s\r\n" % self.dump_error
        if peer in self._queued:
            self._queued[peer].append(args)
            return b"+QUEUED\r\n"
        if args[0] == b"MULTI":
            self._queued[peer] = []
        return b"+OK\r\n"

    def _run(self, commands: list[list[bytes]]) -> bytes:
        replies, db = [], 0
        for name, argument in commands:
            payload, expires = self.values.get((db, argument), (None, -2))
            if name == b"SELECT":
                db = int(argument)
                replies.append(b"+OK\r\n")
            elif name == b"DUMP":
                self.fetched.add((db, argument))
                replies.append(_bulk(payload))
            elif name == b"PEXPIRETIME":
                replies.append(b":%d\r\n" % expires)
            else:
                replies.append(_bulk(b"master_replid:%s\r\nmaster_repl_offset:%d\r\n" % (REPLICATION_ID, self.offset)))
        return b"*%d\r\n%s" % (len(replies), b"".join(replies))
