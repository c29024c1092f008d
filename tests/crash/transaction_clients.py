"""Clients whose transactions span random slots, and the checks of what they saw.

Bank transfers keep a total, and moves keep a set of tokens. List-append transactions reveal their order, which must be serial and
agree with real time (Kingsbury and Alvaro, "Elle", VLDB 2020).
"""

import contextlib
import graphlib
import itertools
import math
import random
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.harness import Background, Connection, Refused, Server, wait_until

ACCOUNTS = [f"account-{number}" for number in range(8)]
PILES = [f"pile-{number}" for number in range(4)]
BALANCE, TOKENS = 100, [b"%02d" % number for number in range(20)]
TOTAL = BALANCE * len(ACCOUNTS)
LIST_COUNT, CLIENT_COUNT, TIMEOUT_S = 5, 4, 3
TRANSFER = "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])"
TRANSIENT = (OSError, EOFError)


def atomically(connection: Connection, *commands: Sequence[object]) -> Any:
    """Returns the reply to EXEC."""
    return connection.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


def is_whole(reply: object) -> bool:
    """Whether this is an array without errors."""
    return isinstance(reply, list) and not any(isinstance(part, Refused) for part in reply)


def run_until_answered(server: Server, *commands: Sequence[object]) -> Any:
    """Repeats an idempotent transaction."""

    def attempt() -> Any:
        with server.connect() as connection:
            reply = atomically(connection, *commands)
        return is_whole(reply) and reply

    return wait_until(attempt, "the transaction is answered", ignore=TRANSIENT)


def open_bank(server: Server) -> None:
    """Creates the accounts and the tokens."""
    run_until_answered(
        server, *(("SET", key, BALANCE) for key in ACCOUNTS), ("DEL", *PILES), ("RPUSH", PILES[0], *TOKENS)
    )


def audit(server: Server) -> None:
    """Checks the total and the tokens."""
    balances, *piles = run_until_answered(server, ("MGET", *ACCOUNTS), *(("LRANGE", key, 0, -1) for key in PILES))
    assert sum(map(int, balances)) == TOTAL, f"the balances are {balances}"
    assert sorted(itertools.chain(*piles)) == TOKENS, f"the piles are {piles}"


@dataclass
class Appending:
    """One list-append transaction. It appends its name."""

    name: bytes
    appended: list[str]
    begun: float
    ended: float = math.inf
    is_refused: bool = False
    seen: dict[str, list[bytes]] = field(default_factory=dict)


class Transactions:
    """The clients of one round."""

    def __init__(self, nodes: Sequence[Server], name: str) -> None:
        self.nodes, self.name, self.numbers = nodes, name, itertools.count()
        self.lists = [f"{name}-appended-{index}" for index in range(LIST_COUNT)]
        self.history: list[Appending] = []
        self.answer_count = 0

    @contextlib.contextmanager
    def running(self, pause_s: float) -> Iterator[None]:
        """Runs the clients. Raises if one has seen a wrong total."""
        over = threading.Event()
        threads = [
            Background(self._run, random.Random(f"{self.name}{index}"), over, pause_s) for index in range(CLIENT_COUNT)
        ]
        try:
            yield
        finally:
            over.set()
            for thread in threads:
                thread.result()

    def _run(self, rng: random.Random, over: threading.Event, pause_s: float) -> None:
        while not over.wait(0.02):
            node = rng.choice(self.nodes)
            with contextlib.suppress(*TRANSIENT), Connection(node.port, node.host, TIMEOUT_S) as connection:
                while not over.wait(pause_s) and rng.random() < 0.95:
                    reply = rng.choice([self._append, self._append, self._transfer, self._read])(connection, rng)
                    assert "CROSSSLOT" not in str(reply), reply
                    self.answer_count += not isinstance(reply, Refused)

    def _transfer(self, connection: Connection, rng: random.Random) -> object:
        (source, target), amount = rng.sample(ACCOUNTS, 2), rng.randrange(1, 10)
        match rng.randrange(4):
            case 0:
                return atomically(connection, ("DECRBY", source, amount), ("INCRBY", target, amount))
            case 1:
                return connection.call("EVAL", TRANSFER, 2, source, target, amount)
            case 2:
                return connection.call("LMOVE", *rng.sample(PILES, 2), "LEFT", "RIGHT")
        replies = connection.pipeline([("WATCH", source, target), ("GET", source), ("GET", target)])
        if not is_whole(replies):
            return connection.call("UNWATCH")
        return atomically(connection, ("MSET", source, int(replies[1]) - amount, target, int(replies[2]) + amount))

    def _read(self, connection: Connection, _rng: random.Random) -> object:
        balances = connection.call("MGET", *ACCOUNTS)
        assert not is_whole(balances) or sum(map(int, balances)) == TOTAL, f"MGET returned {balances}"
        return balances

    def _append(self, connection: Connection, rng: random.Random) -> object:
        read, appended = (rng.sample(self.lists, rng.randrange(4)) for _ in range(2))
        self.history.append(one := Appending(b"%d" % next(self.numbers), appended, time.monotonic()))
        reply = atomically(
            connection, *(("LRANGE", key, 0, -1) for key in read), *(("RPUSH", key, one.name) for key in appended)
        )
        one.is_refused = isinstance(reply, Refused)
        if isinstance(reply, list):
            one.seen = {key: seen for key, seen in zip(read, reply, strict=False) if isinstance(seen, list)}
            one.ended = time.monotonic()
        return reply

    def check(self) -> None:
        """Checks the history against the final state, and waits until no lock is left."""
        audit(self.nodes[0])
        final = run_until_answered(self.nodes[0], *(("LRANGE", key, 0, -1) for key in self.lists))
        check_history(self.history, dict(zip(self.lists, final, strict=True)))

        def is_clean(node: Server) -> bool:
            info = node.info("clients")
            return info["locking_transactions"] == info["partial_transactions"] == "0"

        wait_until(lambda: all(map(is_clean, self.nodes)), "no lock is left", ignore=TRANSIENT)


def check_history(history: list[Appending], final: dict[str, list[bytes]]) -> None:
    """Raises unless the transactions are atomic and strictly serializable."""
    order = graphlib.TopologicalSorter[bytes | float]()
    times = sorted({moment for one in history for moment in (one.begun, one.ended)})
    for sequence in (times, *final.values()):
        for earlier, later in itertools.pairwise(sequence):
            order.add(later, earlier)
    for one in history:
        counts = {final[key].count(one.name) for key in one.appended}
        assert (counts <= {1} and not one.is_refused) or (counts <= {0} and one.ended == math.inf), (
            f"partial or lost: {one}"
        )
        order.add(one.name, one.begun)
        order.add(one.ended, one.name)
        for key, seen in one.seen.items():
            assert seen == final[key][: len(seen)], f"{one} has read what was never committed"
            order.add(one.name, *seen[-1:])
            for following in set(final[key][len(seen) :][:1]) - {one.name}:
                order.add(following, one.name)
    try:
        order.prepare()
    except graphlib.CycleError as cycle:
        raise AssertionError(f"no serial order explains {cycle.args[1]}") from None
