"""The hit rate of a cache under each eviction policy, compared with Valkey.

    fill ─► set maxmemory ─► warm up ─► a scan or a restart, in those loads ─► measure

A client reads keys with a Zipfian distribution, and writes each one that it misses. There are ten times as many keys as fit.
Both servers get the same requests at the same time, because their clocks count seconds. During the warm-up, each server's
`maxmemory` is adjusted until `--keys` keys fit. The table shows how many did on average.

| load | difference |
|---|---|
| tags | The less popular 99% of the keys have one hash tag. |
| scan | Half as many keys as fit are read once. |
| restart | The servers save in the middle of the warm-up, and restart cleanly after it. |
"""

import contextlib
import itertools
import random
import statistics
import time
from collections.abc import Sequence

from tests.harness import RedisServer, Server
from tests.harness.modules import argument_parser

POLICIES = [
    *(f"{keys}-{order}" for keys in ("allkeys", "volatile") for order in ("lru", "lfu", "random")),
    "volatile-ttl",
]
LOADS = ["plain", "tags", "scan", "restart"]
ZIPF_EXPONENT = 0.99
VALUE = bytes(500)
TTL_SECONDS = 86_400
BATCH_COUNT = 50
# A round has as many requests as keys fit. A long measurement would hide the effect of a scan or a restart.
WARM_ROUNDS = 8
MEASURED_ROUNDS = 3


class Cache:
    """A running server, and its client."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.client = server.connect()
        self.limit = 0
        self.hit_count = 0
        self.key_counts: list[int] = []

    def read(self, names: Sequence[str]) -> None:
        """Reads keys, and writes those that are missing."""
        values, key_count = self.client.pipeline([("MGET", *names), ("DBSIZE",)])
        missing = dict.fromkeys(name for name, value in zip(names, values, strict=True) if value is None)
        replies = self.client.pipeline([("SET", name, VALUE, "EX", TTL_SECONDS) for name in missing])
        assert set(replies) <= {b"OK"}, replies
        self.hit_count += len(names) - len(missing)
        self.key_counts.append(key_count)

    def set_limit(self, limit: int) -> None:
        self.limit = limit
        assert self.client.call("CONFIG", "SET", "maxmemory", limit) == b"OK"

    def limit_to_present_size(self) -> None:
        # This makes Larder measure its memory.
        self.set_limit(1 << 40)
        info = self.server.info("memory")
        self.set_limit(int(info.get("larder_used_memory_with_spilled", info["used_memory"])))

    def adjust(self, key_count: int) -> None:
        """Moves the limit towards that for `key_count` keys, and resets the statistics."""
        lacking_count = key_count - statistics.mean(self.key_counts[len(self.key_counts) // 2 :])
        self.set_limit(self.limit + round(lacking_count * len(VALUE)))
        self.reset()

    def reset(self) -> None:
        self.hit_count = 0
        self.key_counts.clear()

    def restart(self) -> None:
        self.client.close()
        self.server.restart()
        self.client = self.server.connect()
        self.set_limit(self.limit)


def play(caches: Sequence[Cache], names: Sequence[str], seconds: float) -> None:
    """Sends the same reads to all caches, evenly over at least this time."""
    begun = time.monotonic()
    for start in range(0, len(names), BATCH_COUNT):
        time.sleep(max(0, begun + seconds * start / len(names) - time.monotonic()))
        for cache in caches:
            cache.read(names[start : start + BATCH_COUNT])


def run_load(caches: Sequence[Cache], load: str, key_count: int, round_seconds: float) -> None:
    """Leaves the statistics of the measurement in the caches."""
    dice = random.Random(1)
    ranks = range(10 * key_count)
    tagged_from = len(ranks) // 100 if load == "tags" else len(ranks)
    names = [f"key:{rank:09}" if rank < tagged_from else f"{{t}}:{rank:09}" for rank in ranks]
    weights = list(itertools.accumulate((rank + 1) ** -ZIPF_EXPONENT for rank in ranks))

    def play_round() -> None:
        play(caches, dice.choices(names, cum_weights=weights, k=key_count), round_seconds)

    play(caches, dice.sample(names, key_count), 0)
    for cache in caches:
        cache.limit_to_present_size()
        cache.reset()
    for number in range(WARM_ROUNDS):
        play_round()
        for cache in caches:
            cache.adjust(key_count)
            if load == "restart" and number == WARM_ROUNDS // 2:
                assert cache.client.call("SAVE") == b"OK"
    if load == "scan":
        play(caches, [f"one:{number:09}" for number in range(key_count // 2)], round_seconds)
    for cache in caches:
        if load == "restart":
            cache.restart()
        cache.reset()
    for _ in range(MEASURED_ROUNDS):
        play_round()


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--valkey", default="valkey-server", help="the program")
    parser.add_argument("--keys", type=int, default=20_000, help="the number of keys that fit")
    parser.add_argument("--round-seconds", type=float, default=1, help="the least time for that many requests")
    parser.add_argument("--policies", nargs="+", choices=POLICIES, default=POLICIES)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=LOADS)
    options = parser.parse_args()
    print("| policy | load | Larder: hits | Valkey: hits | points | Larder: keys | Valkey: keys |")
    print("|---|---|---:|---:|---:|---:|---:|")
    for policy, load in itertools.product(options.policies, options.loads):
        flags = f"--maxmemory-policy {policy}"
        # Valkey keeps the access data only in a snapshot. With a save point, it writes one when it stops.
        # Its latency histograms would count as used memory only before the restart.
        valkey = RedisServer(flags, "--appendonly no --save 86400 1 --latency-tracking no", program=options.valkey)
        with contextlib.ExitStack() as stack:
            servers = [stack.enter_context(server) for server in (Server(flags, sync="os"), valkey)]
            for server in servers:
                server.start()
            caches = [Cache(server) for server in servers]
            run_load(caches, load, options.keys, options.round_seconds)
            for cache in caches:
                cache.client.close()
        own, other = (100 * cache.hit_count / (MEASURED_ROUNDS * options.keys) for cache in caches)
        own_count, other_count = (statistics.mean(cache.key_counts) for cache in caches)
        print(
            f"| `{policy}` | {load} | {own:.1f}% | {other:.1f}% | {own - other:+.1f} "
            f"| {own_count:,.0f} | {other_count:,.0f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
