"""Sends random commands over all types and options to Larder and to a real redis-server 7.0 and compares the replies;
then kills Larder with SIGKILL, starts it again and reads every key as before.

    episode:  empty both | commands, each reply compared | keys of both compared | kill -9, start | keys as before

Each episode has a seed. A failure prints the seed and the shortest list of commands that still shows it. Run one seed
again with `--seed N --seconds 0`.

What this deliberately is not: a list of expected replies. Redis says what is right; where Larder differs on purpose,
`equivalence.py` says why. Commands of which Redis 7.0 knows nothing run in a database of their own, and only what
they leave there is compared, before and after the kill.

Exit status 1 if something differed.
"""

import collections
import contextlib
import random
import re
import sys
import time
from collections.abc import Iterator

from tests.differential.arguments import KEYS, SAME_SCORE_KEYS, SHORT_MS
from tests.differential.commands import FREQUENT, SCRIPT_AROUND, Drawer, described
from tests.differential.equivalence import TIME_TOLERANCE_MS, plain, same
from tests.differential.state import OWN_DATABASE, READERS, differences, read_all
from tests.harness import Closed, Connection, RedisServer, Refused, Server, ServerDied
from tests.harness.modules import argument_parser

STEPS = 1500
WHERE = {"both": "", "own": "(database 9 of Larder) ", "larder": "(only Larder) "}
OWN_SHARE = 0.05
PAYLOADS_DATABASE = 8
# The form of a stream that Redis 7.0 cannot read: Larder writes it if a consumer has never been given an entry.
STREAM_SINCE_7_2 = b"\x15"
REPLY_SECONDS_MAX = 60
PLANTED = "larder", [[b"RPUSH", b"planted", b"by --plant-difference"]]
SHRINK_SECONDS_MAX = 60
SCANS = {b"SCAN": 1, b"SSCAN": 2, b"HSCAN": 2, b"ZSCAN": 2}  # Where each has its cursor.
EVERYTHING = {b"SRANDMEMBER": b"SMEMBERS", b"HRANDFIELD": b"HGETALL", b"ZRANDMEMBER": b"ZRANGE"}


class Differs(Exception):
    """The servers disagree; the first argument says about what in few words, the second shows it."""


def outlast(commands: list):
    """Waits until what these commands gave a short time to live has expired. Otherwise it might do so while it is compared."""
    if any(SHORT_MS in words for words in commands):
        time.sleep((int(SHORT_MS) + 2) / 1000)


class Episode:
    """Both servers, emptied, with a fresh connection each."""

    def __init__(self, larder: Server, redis: Server, protocol: int):
        self.server = larder
        self.larder, self.redis, self.own = (Connection(port) for port in (larder.port, redis.port, larder.port))
        for client in self.larder, self.redis:
            client.socket.settimeout(REPLY_SECONDS_MAX)
            client.call("FLUSHALL")
            client.call("FUNCTION", "FLUSH")
            client.call("SCRIPT", "FLUSH")
            client.call("HELLO", protocol)
            # Blocks of a few entries, for `~` removes whole ones. By bytes each server would fill them a little otherwise.
            client.call("CONFIG", "SET", "stream-node-max-entries", 3, "stream-node-max-bytes", 0)
        self.own.call("SELECT", OWN_DATABASE)

    def run(self, step: tuple):
        """Sends one step to the servers it is for; `Differs` if their replies do."""
        where, commands = step
        if where != "both":
            (self.own if where == "own" else self.larder).pipeline(commands)
            outlast(commands)
            return
        if any(word.upper().startswith(b"SORT") for words in commands for word in words):
            # Redis 7.0 refuses SORT after any number out of range (a stale errno), until it has accepted a connection.
            Connection(self.redis.socket.getpeername()[1]).call("PING")
        if any(words[0].upper() == b"DBSIZE" for words in commands):
            # It counts an expired key until somebody asks for it.
            for client in self.larder, self.redis:
                client.call("EXISTS", *KEYS)
        if any(b"LEX" in word.upper() for words in commands for word in words):
            self._drop_other_scores()
        trims = any(word.upper() == b"LTRIM" for words in commands for word in words)
        lengths = {
            word: self.larder.call("LLEN", word) for words in commands for word in words if trims and word in KEYS
        }
        special = SPECIAL.get(commands[0][0].upper()) if len(commands) == 1 else None
        if special is None or not special(self, commands[0]):
            self._compare(commands, self.larder.pipeline(commands), self.redis.pipeline(commands))
        for words in commands:
            plain = [word for word in words if word != SCRIPT_AROUND][2 if words[0] == b"EVAL" else 0 :]
            self._know_consumers(plain)
            if b"~" in plain:
                self._trim_alike(plain[1])
            if (
                plain[1:]
                and plain[0].upper() == b"LTRIM"
                and lengths.get(plain[1]) == self.larder.call("LLEN", plain[1])
            ):
                # With Redis, one that removes nothing disturbs a WATCH, too (docs/compatibility.md).
                for client in self.larder, self.redis:
                    client.pipeline([("LPUSHX", plain[1], "x"), ("LPOP", plain[1])])
        outlast(commands)
        if any(b"X" in word.upper() for word in commands[0]):
            # Redis counts an expired key until somebody asks for it.
            self.redis.call("EXISTS", *commands[0])

    def _drop_other_scores(self):
        """Ranges of members mean nothing where scores differ, which a mistaken ZADD leaves."""
        for key in SAME_SCORE_KEYS:
            asked = [[b"ZCOUNT", key, *others] for others in ((b"-inf", b"(0"), (b"(0", b"+inf"))]
            counts = self.larder.pipeline(asked)
            self._compare(asked, counts, self.redis.pipeline(asked))
            if any(isinstance(count, int) and count for count in counts):
                for client in self.larder, self.redis:
                    client.call("DEL", key)

    def _trim_alike(self, key: bytes):
        """What `~` leaves depends on blocks, and Redis counts deleted entries in them."""
        clients = self.larder, self.redis
        firsts = [client.call("XRANGE", key, "-", "+", "COUNT", 1) for client in clients]
        if firsts[0] == firsts[1] or any(isinstance(first, Refused) for first in firsts):
            return
        ids = [tuple(map(int, first[0][0].split(b"-"))) for first in firsts if first]
        least = b"%d-%d" % max(ids) if len(ids) == len(clients) else b"18446744073709551615-18446744073709551615"
        for client in clients:
            client.call("XTRIM", key, "MINID", least)

    def _know_consumers(self, words: list):
        """Since Redis 7.2 a consumer is known once it has asked, though it was given nothing."""
        name = words[0].upper() if words else b""
        if name in (b"XCLAIM", b"XAUTOCLAIM"):
            keys, of_group = words[1:2], words[2:4]
        elif name == b"XREADGROUP":
            keys, of_group = words[4:], words[2:4]
        else:
            return
        for key in set(keys):
            known = self.larder.call("XINFO", "CONSUMERS", key, *of_group[:1])
            if isinstance(known, list) and any(of_group[1:] == one[1:2] for one in known):
                self.redis.call("XGROUP", "CREATECONSUMER", key, *of_group)

    def _compare(self, commands: list, larder: list, redis: list):
        for words, left, right in zip(commands, larder, redis, strict=True):
            if words == [b"EXEC"] and isinstance(left, list) and isinstance(right, list) and len(left) == len(right):
                self._compare(commands[1:-1], left, right)
            elif not same(words, left, right):
                raise Differs(
                    f"reply to {words[0].decode()}", f"{shown(words)}\n  Larder {left!r:.800}\n  Redis  {right!r:.800}"
                )

    def compare_keys(self) -> dict:
        """Reads both servers key by key; what they hold."""
        for client in self.larder, self.redis:
            client.call("DISCARD")
            client.call("HELLO", 2)
        ours = read_all(self.larder, own=False)
        self._no_difference("keys", differences(ours, read_all(self.redis, own=False), TIME_TOLERANCE_MS))
        return ours

    def compare_payloads(self, keys: dict):
        """What either server dumps of a key, the other one restores as it was."""
        ways = (self.redis, self.larder), (self.larder, self.redis)
        for where, (kind, _, value) in ((where, held) for where, held in keys.items() if where != "functions"):
            for source, target in ways:
                source.call("SELECT", where[0])
                payload = source.call("DUMP", where[1])
                if payload is None:
                    continue  # It has expired meanwhile.
                if target is self.redis and kind == b"stream" and payload.startswith(STREAM_SINCE_7_2):
                    continue
                target.call("SELECT", PAYLOADS_DATABASE)
                answer = target.call("RESTORE", where[1], 0, payload, "REPLACE")
                if answer != b"OK" or READERS[kind](target, where[1]) != value:
                    who = "Larder" if target is self.larder else "Redis"
                    raise Differs(
                        f"payload of a {kind.decode()} for {who}", f"{where}: {answer!r}, {payload!r}\n  of {value!r}"
                    )

    def other_keys(self) -> str:
        """Which keys differ already when a reply does: often the cause lies in a command before it."""
        try:
            self.compare_keys()
        except Differs as error:
            return f"\n  and so do keys: {error.args[1]}"
        return ""

    def compare_after_kill(self):
        """Kills Larder, starts it and reads everything a second time."""
        before = read_all(self.larder, own=True)
        self.server.kill()
        self.server.start()
        self._no_difference("restart", differences(before, read_all(self.server.connect(), own=True), 0))

    @staticmethod
    def _no_difference(what: str, found):
        if found := list(found):
            raise Differs(what, "\n".join(found[:5]))


def scan_whole(it: Episode, words: list) -> bool:
    """A scan goes on to its end: cursors and the size of a part are the server's own."""
    at = SCANS[words[0]]
    if len(words) <= at or not words[at].isdigit():
        return False
    found = []
    for client in it.larder, it.redis:
        elements, cursor = [], b"0"
        while True:
            reply = client.call(*words[:at], cursor, *words[at + 1 :])
            if isinstance(reply, Refused):
                elements = reply
                break
            cursor, part = reply
            has_pairs = words[0] in (b"HSCAN", b"ZSCAN") and not {b"NOVALUES", b"NOSCORES"} & set(words[at + 1 :])
            size = 2 if has_pairs else 1
            elements += [tuple(part[place : place + size]) for place in range(0, len(part), size)]
            if cursor == b"0":
                break
        found.append(elements if isinstance(elements, Refused) else list(map(list, sorted(set(elements)))))
    it._compare([words], *([one] for one in found))
    return True


def pop_some(it: Episode, words: list) -> bool:
    """SPOP: what was popped and what is left make the same set; then Redis is given what Larder has left."""
    replies = [client.call(*words) for client in (it.larder, it.redis)]
    if any(reply is None or isinstance(reply, Refused) for reply in replies):
        it._compare([words], *([one] for one in replies))
        return True
    popped = [set(reply) if isinstance(reply, list) else {reply} for reply in replies]
    left = [set(client.call("SMEMBERS", words[1])) for client in (it.larder, it.redis)]
    if len(popped[0]) != len(popped[1]) or popped[0] | left[0] != popped[1] | left[1]:
        raise Differs(
            "reply to SPOP", f"{shown(words)}\n  Larder {popped[0]} of {left[0]}\n  Redis  {popped[1]} of {left[1]}"
        )
    if missing := left[0] - left[1]:
        it.redis.call("SADD", words[1], *missing)
    if extra := left[1] - left[0]:
        it.redis.call("SREM", words[1], *extra)
    return True


def pick_some(it: Episode, words: list) -> bool:
    """Random members: as many as in Redis, and each is one that is there."""
    left, right = it.larder.call(*words), it.redis.call(*words)
    if not isinstance(left, list) or not isinstance(right, list):
        if type(left) is not type(right) or isinstance(left, Refused):
            it._compare([words], [left], [right])
        return True
    everything = [words[1], b"0", b"-1", b"WITHSCORES"] if words[0] == b"ZRANDMEMBER" else [words[1]]
    there = repr(plain(it.redis.call(EVERYTHING[words[0]], *everything)))
    if len(left) != len(right) or any(
        repr(plain(part)) not in there for one in left for part in (one if isinstance(one, list) else [one])
    ):
        raise Differs(f"reply to {words[0].decode()}", f"{shown(words)}\n  Larder {left}\n  Redis  {right}")
    return True


def pick_key(it: Episode, words: list) -> bool:
    """RANDOMKEY: a key that is there, or nothing."""
    key = it.larder.call(*words)
    if len(words) == 1 and key is not None:
        it._compare([[b"EXISTS", key]], it.larder.pipeline([[b"EXISTS", key]]), it.redis.pipeline([[b"EXISTS", key]]))
    return True


def add_entry(it: Episode, words: list) -> bool:
    """XADD with an id of the server's choice: Redis is given the one that Larder chose."""
    if b"*" not in words[2:]:
        return False
    if {b"IDMP", b"IDMPAUTO"} & {word.upper() for word in words[2:]}:
        # These refuse a given id. After an entry in the far future, both servers choose the same one.
        future = [b"XADD", words[1], b"4000000000000-*", b"f", b"v"]
        it._compare([future], [it.larder.call(*future)], [it.redis.call(*future)])
        return False
    at = words.index(b"*", 2)
    entry = it.larder.call(*words)
    chosen = [*words[:at], entry, *words[at + 1 :]] if isinstance(entry, bytes) else words
    it._compare([words], [entry], [it.redis.call(*chosen)])
    return True


def add_decimals(it: Episode, words: list) -> bool:
    """INCRBYFLOAT and HINCRBYFLOAT: Larder adds decimals exactly; where Redis rounds, it is given the exact sum."""
    left, right = it.larder.call(*words), it.redis.call(*words)
    is_rounded = isinstance(left, bytes) and isinstance(right, bytes) and left != right and float(left) == float(right)
    if not is_rounded:
        it._compare([words], [left], [right])
    elif words[0] == b"INCRBYFLOAT":
        it.redis.call("SET", words[1], left, "KEEPTTL")
    else:
        it.redis.call("HSET", *words[1:3], left)
    return True


SPECIAL = {
    **dict.fromkeys((b"INCRBYFLOAT", b"HINCRBYFLOAT"), add_decimals),
    **dict.fromkeys(SCANS, scan_whole),
    **dict.fromkeys(EVERYTHING, pick_some),
    b"SPOP": pop_some,
    b"RANDOMKEY": pick_key,
    b"XADD": add_entry,
}


def shown(words: list) -> str:
    """A command as redis-cli takes it."""
    return " ".join(word.decode() if word.isalnum() else quoted(word) for word in words)


def quoted(word: bytes) -> str:
    return '"' + "".join(chr(one) if 32 <= one < 127 and one not in b'"\\' else f"\\x{one:02x}" for one in word) + '"'


def related(steps: list, detail: str) -> Iterator[list]:
    """The steps that name the keys of a difference; then with those that name a key of theirs, and so on."""
    keys = {key for key in KEYS if re.search(rf"\b{key.decode()}\b", detail)}
    for _ in range(3):
        chosen = [step for step in steps if any(keys & set(words) for words in step[1])]
        yield chosen
        keys |= {word for _, commands in chosen for words in commands for word in words} & set(KEYS)


class Comparison:
    """The two servers, and what was found so far."""

    def __init__(self, larder: Server, redis: Server, *, is_planted: bool):
        self.larder, self.redis, self.is_planted = larder, redis, is_planted
        self.found = collections.Counter()
        theirs, ours = (described(server.connect()) for server in (redis, larder))
        self.shared = {name: one for name, one in theirs.items() if name in ours}
        self.own = {name: one for name, one in ours.items() if name not in theirs}
        self.lacking = sorted(theirs.keys() - ours.keys())
        self.commands_count = 0

    def steps(self, seed: int) -> list:
        """The steps of an episode: pairs of where they run and what is sent."""
        rng = random.Random(seed)
        writers = {name: one for name, one in self.shared.items() if name in FREQUENT}
        shared, own = Drawer(rng, self.shared), Drawer(rng, self.own | writers)
        steps = [("own", own.step()) if rng.random() < OWN_SHARE else ("both", shared.step()) for _ in range(STEPS)]
        return steps + [PLANTED] * self.is_planted

    def why_differs(self, steps: list, protocol: int, sought: str = "") -> tuple:
        """Runs the steps on empty servers: what differed, in short and shown, and after how many steps; or Nones.

        If a reply is `sought`, keys are not read in the end.
        """
        done = 0
        try:
            episode = Episode(self.larder, self.redis, protocol)
            for step in steps:
                done += 1
                episode.run(step)
                self.commands_count += len(step[1])
            if not sought.startswith("reply"):
                episode.compare_payloads(episode.compare_keys())
                episode.compare_after_kill()
        except Differs as error:
            return (
                error.args[0],
                error.args[1] + (episode.other_keys() if error.args[0].startswith("reply") else ""),
                done,
            )
        except (Closed, ServerDied, ValueError) as error:
            if self.larder.process:
                with contextlib.suppress(ServerDied):
                    self.larder.kill()
            self.larder.process = None
            self.larder.start()
            return f"{type(error).__name__}", f"{error}\n{self.larder.log_tail()}", done
        return None, None, done

    def shrink(self, steps: list, what: str, detail: str, protocol: int) -> list:
        """The shortest list found within the time allowed that still shows the same difference."""
        for fewer in related(steps, detail):
            if self.why_differs(fewer, protocol, what)[0] == what:
                steps = fewer
                break
        given_up, size = time.monotonic() + SHRINK_SECONDS_MAX, max(1, len(steps) // 2)
        while size and time.monotonic() < given_up:
            start = 0
            while start < len(steps) and time.monotonic() < given_up:
                fewer = steps[:start] + steps[start + size :]
                again, _, done = self.why_differs(fewer, protocol, what)
                if again == what:
                    steps = fewer[:done]
                else:
                    start += size
            size //= 2
        return steps

    def episode(self, seed: int) -> bool:
        """Runs one seed; prints what differed and how to see it again."""
        steps, protocol = self.steps(seed), 2 + seed % 2
        what, detail, done = self.why_differs(steps, protocol)
        if what is None:
            return True
        self.found[what] += 1
        print(f"DIFFERS  seed {seed} (RESP{protocol}), after {done} steps: {what}\n{detail}", flush=True)
        if self.found[what] == 1:
            shortest = self.shrink(steps[:done], what, detail, protocol)
            self.is_planted &= shortest != [PLANTED]
            print(f"shortest list of commands found, on empty servers, with RESP{protocol}:")
            for where, commands in shortest:
                for words in commands:
                    print(f"    {WHERE[where]}{shown(words)}")
            print(self.why_differs(shortest, protocol, what)[1], flush=True)
        return False


def main() -> int:
    """Runs episodes until the time is over."""
    options = argument_parser(__doc__)
    options.add_argument(
        "--seed", type=int, default=random.randrange(1 << 32), help="the first seed; the next ones follow"
    )
    options.add_argument("--seconds", type=float, default=60, help="begin no new episode after so long")
    options.add_argument("--episodes", type=int, help="run exactly so many, however long they take")
    options.add_argument("--keep-going", action="store_true", help="go on after a difference")
    options.add_argument(
        "--plant-difference", action="store_true", help="write a key to Larder alone; passes if just that is found"
    )
    options.add_argument("--paged", action="store_true", help="spill everything, and page small collections, too")
    chosen = options.parse_args()
    flags = "--maxmemory 1 --collection-page-bytes 32" if chosen.paged else ""
    begun, seed = time.monotonic(), chosen.seed
    with Server(flags) as larder, RedisServer("--hz 500") as redis:
        larder.start()
        redis.start()
        comparison = Comparison(larder, redis, is_planted=chosen.plant_difference)
        print(
            f"{len(comparison.shared)} commands of both, {len(comparison.own)} of Larder alone; it lacks {comparison.lacking}"
        )
        # A long run that is ended from outside also says how far it came.
        with contextlib.suppress(KeyboardInterrupt, SystemExit):
            while True:
                good = comparison.episode(seed)
                seed += 1
                if chosen.episodes is None:
                    is_over = chosen.seconds <= time.monotonic() - begun
                else:
                    is_over = chosen.episodes <= seed - chosen.seed
                if is_over or not (good or chosen.keep_going):
                    break
    found = sum(comparison.found.values())
    print(
        f"seeds {chosen.seed} to {seed - 1}: {comparison.commands_count} commands, {found} of {seed - chosen.seed} episodes differed"
    )
    for what, count in comparison.found.most_common():
        print(f"    {count:4} {what}")
    if chosen.plant_difference:
        return 1 if comparison.is_planted else 0
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
