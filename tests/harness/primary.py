"""Primaries for Larder to follow: real Redis and Valkey servers, and a scripted one."""

import contextlib
import queue
import socket
import threading
from typing import Any, Self

from .resp import Connection
from .server import RedisServer, Server
from .waiting import WAIT_SECONDS, wait_until

REPLICATION_ID = b"a" * 40
REDIS_KINDS = {b"string", b"list", b"set", b"hash", b"zset", b"stream"}


class Primary(RedisServer):
    """A Redis or Valkey server that begins a full sync at once, and has a backlog for the whole test."""

    def command(self) -> list[str]:
        defaults = ["--appendonly", "no", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "256mb"]
        words = super().command()
        end = len(words) - len(self.flags)
        return [*words[:end], *defaults, *words[end:]]

    def sync_counts(self) -> tuple[int, int]:
        """Returns how many full and partial syncs this server has served."""
        stats = self.info("stats")
        return int(stats["sync_full"]), int(stats["sync_partial_ok"])


def wait_for_state(replica: Server, state: str) -> dict[str, str]:
    """Waits until the link has this `replicaof_state`. Returns INFO REPLICATION."""

    def reached() -> dict[str, str] | None:
        info = replica.info("replication")
        assert state == "failed" or info.get("replicaof_state") != "failed", info["replicaof_error"]
        return info if info.get("replicaof_state") == state else None

    return wait_until(reached, f"the link is {state}")


def wait_for_error(replica: Server, text: str) -> None:
    """Waits until `replicaof_error` contains `text`."""
    wait_until(lambda: text in replica.info("replication")["replicaof_error"], f"the link reports {text!r}")


def catch_up(replica: Server, primary: Server) -> None:
    """Waits until the replica has applied all writes so far."""
    wait_for_state(replica, "connected")
    offset = int(primary.info("replication")["master_repl_offset"])
    wait_until(
        lambda: offset <= int(wait_for_state(replica, "connected")["replicaof_offset"]), "the replica catches up"
    )


def follow(replica: Server, primary: Server, *options: str) -> None:
    """Runs REPLICAOF, and waits until the replica has caught up."""
    assert replica.call("REPLICAOF", primary.host, primary.port, *options) == b"OK"
    catch_up(replica, primary)


class ScriptedPrimary:
    """Answers the handshake as Redis does. The test sends the answer to PSYNC and everything after it."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._requests: queue.Queue[tuple[socket.socket, list[bytes]]] = queue.Queue()
        self._sockets: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                peer, _ = self._listener.accept()
                self._sockets.append(peer)
                threading.Thread(target=self._greet, args=(peer,), daemon=True).start()

    def _greet(self, peer: socket.socket) -> None:
        with contextlib.suppress(OSError, ValueError), peer.makefile("rb") as lines:
            while True:
                args = [lines.read(int(lines.readline()[1:]) + 2)[:-2] for _ in range(int(lines.readline()[1:]))]
                if args[0] == b"PSYNC":
                    self._requests.put((peer, args[1:]))
                    return
                peer.sendall(self.answer(peer, args))

    def answer(self, peer: socket.socket, args: list[bytes]) -> bytes:
        """Returns the reply to any command but PSYNC."""
        return b"+OK\r\n"

    def accept(self) -> tuple[socket.socket, list[bytes]]:
        """Waits for a replica. Returns its socket and the arguments of its PSYNC."""
        return self._requests.get(timeout=WAIT_SECONDS)

    def full_sync(self, snapshot: bytes, sent_bytes: int | None = None) -> socket.socket:
        """Waits for a replica, and sends it a snapshot at offset 0, or the first bytes of it."""
        peer, _ = self.accept()
        peer.sendall(b"+FULLRESYNC %s 0\r\n\n$%d\r\n%s" % (REPLICATION_ID, len(snapshot), snapshot[:sent_bytes]))
        return peer

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        for one in [self._listener, *self._sockets]:
            one.close()


def _pairs(items: list[Any]) -> dict[Any, Any]:
    return dict(zip(items[::2], items[1::2], strict=True))


def _value(connection: Connection, key: bytes, kind: bytes, has_field_ttl: bool) -> Any:
    call = connection.call
    if kind == b"string":
        value = call("GET", key)
        # Any PFCOUNT may update the cached count in these bytes.
        return value[:8] + value[16:] if value.startswith(b"HYLL") else value
    if kind == b"list":
        return call("LRANGE", key, 0, -1)
    if kind == b"set":
        return sorted(call("SMEMBERS", key))
    if kind == b"zset":
        return [(member, float(score)) for member, score in _pairs(call("ZRANGE", key, 0, -1, "WITHSCORES")).items()]
    if kind == b"hash":
        fields = sorted(_pairs(call("HGETALL", key)).items())
        names = [name for name, _ in fields]
        times = call("HPEXPIRETIME", key, "FIELDS", len(names), *names) if has_field_ttl and names else None
        return (fields, times) if fields else None
    assert kind == b"stream", kind
    groups = {
        group[b"name"]: (group[b"last-delivered-id"], [one[:2] for one in pending])
        for group in map(_pairs, call("XINFO", "GROUPS", key))
        for pending in [call("XPENDING", key, group[b"name"], "-", "+", 1_000_000)]
    }
    return call("XRANGE", key, "-", "+"), _pairs(call("XINFO", "STREAM", key))[b"last-generated-id"], groups


def contents(server: Server, *, has_field_ttl: bool = False, only_redis: bool = False) -> dict[tuple[int, bytes], Any]:
    """Returns the type, value and expiry time of every key, read with the commands of its type.

    `only_redis` leaves out the types that Redis lacks without modules.
    """
    found = {}
    with server.connect() as connection:
        for db in range(16):
            connection.call("SELECT", db)
            for key in connection.call("KEYS", "*"):
                kind, expires = connection.pipeline([("TYPE", key), ("PEXPIRETIME", key)])
                is_wanted = kind in REDIS_KINDS if only_redis else kind != b"none"
                if is_wanted and (value := _value(connection, key, kind, has_field_ttl)) is not None:
                    found[db, key] = (kind, value, expires)
    return found
