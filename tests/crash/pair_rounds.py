"""Breaks a pair of hustdb masters under clients at three HA ports, and checks what is left.

```text
 writer 0 ─► first master ◄─────► second master ◄─ writer 1        a writer whose port is silent goes on at the next one
                  ▲                    ▲
                  └── third server ────┘ ◄─ writer 2
```
Each round, one master is killed, stopped in the middle, cut from everybody or only from the other master, killed after such a
cut, or starts with an empty disk. Writers go on meanwhile. Then the fault ends, and:

- every item has the last value that was acknowledged, or one that a writer sent later without an answer;
- every counter has all acknowledged increments;
- an item that all writers wrote has the last value of one of them;
- both masters have the same items with the same versions, within seconds;
- a minimum number of writes was acknowledged before the fault, and again after it.

`--plant` is the negative control: what the absent master has missed is removed, as if it led without waiting for it. It fails unless
lost writes are reported. Prints a line per round; exit status 1 on any problem, and the directories are kept then.
"""

import base64
import contextlib
import http.client
import json
import random
import shutil
import socket
import struct
import sys
import threading
import time

from tests.harness import Background, Http, ServerDied, wait_until
from tests.harness.modules import argument_parser
from tests.harness.network import enter_namespace
from tests.harness.pair import Master, Pair

# Acknowledged writes before the fault of each round, and again after it.
WRITES_MIN = 50
# A master that is killed is noticed at once, one that is silent after two to three seconds.
FAULT_S = {True: (0.3, 1.5), False: (2, 4)}
# After this time, the second master has taken over.
ALONE_S = 2.5
ITEM_COUNT = 6
ANSWER_S_MAX = 6


class Writer:
    """Writes items of its own, counts, and writes items that others write, too."""

    def __init__(self, number: int, pair: Pair, over: threading.Event, seed: float, held: dict[tuple, str]):
        """Begins at its own port."""
        self.number, self.nodes, self.over, self.rng = number, pair.nodes, over, random.Random(seed)
        self.at, self.connection, self.done, self.acknowledged = number, None, 0, 0
        # For each item, what may be there now: the last acknowledged value and those that were sent later. `held` is what was
        # there before.
        self.held, self.may_be, self.counted, self.uncounted, self.unanswered = held, {}, 0, 0, 0
        # While both masters write alone, increments at both are not added up. The third server may go to either.
        self.counts_at_one = number != 2

    def run(self):
        """Writes until it is told to stop."""
        while not self.over.is_set():
            self.done += 1
            value, item = f"{self.number}-{self.done}", self.rng.randrange(ITEM_COUNT)
            key, tb = f"w{self.number}k{item}", f"w{self.number}"
            kind = self.rng.randrange(8)
            if kind == 0:
                status = self.request("GET", f"/hincrby?tb=counts&key={tb}&val=1")
                self.counted += status == 200
                self.uncounted += status != 200
            elif kind == 1:
                self.note(("P", "", key), None, self.request("GET", f"/del?key={key}"))
            elif kind == 2:
                self.note(("H", f"h{tb}", key), value, self.request("POST", f"/hset?tb=h{tb}&key={key}", value))
            elif kind == 3:
                self.note(
                    ("Z", f"z{tb}", key), str(self.done), self.request("POST", f"/zadd?tb=z{tb}&score={self.done}", key)
                )
            elif kind == 4:
                self.note(("H", f"h{tb}", key), None, self.request("GET", f"/hdel?tb=h{tb}&key={key}"))
            elif kind == 5:
                self.note(("P", "", f"shared{item}"), value, self.request("POST", f"/put?key=shared{item}", value))
            else:
                self.note(("P", "", key), value, self.request("POST", f"/put?key={key}", value))

    def note(self, item: tuple, value: str | None, status: int):
        """Remembers what a write may have done."""
        if status == 200:
            self.may_be[item] = [value]
        else:
            self.unanswered += 1
            self.may_be.setdefault(item, [self.held.get(item)]).append(value)

    def request(self, method: str, path: str, body: str | None = None) -> int:
        """The status; 0 without an answer. The next request then goes to the next port."""
        try:
            if self.connection is None:
                node = self.nodes[self.at]
                self.connection = http.client.HTTPConnection(node.host, node.ha_port, timeout=ANSWER_S_MAX)
            self.connection.request(method, path, body)
            answer = self.connection.getresponse()
            answer.read()
            self.acknowledged += answer.status == 200
            return answer.status
        except (OSError, http.client.HTTPException):
            if self.connection.sock:
                # Otherwise the system sends the request again for minutes, and it may arrive when others have written since.
                self.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.connection.close()
            self.connection, self.at, self.counts_at_one = None, (self.at + 1) % len(self.nodes), False
            return 0


def kill(_pair: Pair, master: Master):
    """A master is killed."""
    master.kill()


def replace(_pair: Pair, master: Master):
    """A master is killed, and starts with an empty disk."""
    master.kill()
    shutil.rmtree(master.dir)
    master.dir.mkdir()


def pause(_pair: Pair, master: Master):
    """A master stands still, and goes on as if nothing had happened."""
    master.pause()


def unplug(pair: Pair, master: Master):
    """Nobody reaches a master."""
    pair.unplug(master)


def cut(pair: Pair, _master: Master):
    """The masters do not reach each other. Clients reach both, and both write."""
    one, other = pair.masters
    pair.block(one, other)
    pair.block(other, one)


def split(pair: Pair, master: Master):
    """Both masters have led alone when one of them is killed."""
    cut(pair, master)
    time.sleep(ALONE_S)
    master.kill()


def value_of(items: list[str]) -> dict[tuple, str]:
    """By kind, table and key, what is there."""
    found = {}
    for text in items:
        one = json.loads(text)
        kind, value = one.get("ty", "P"), one.get("val", "")
        value = value if kind == "Z" else base64.b64decode(value).decode()
        found[kind, one.get("tb", ""), base64.b64decode(one["key"]).decode()] = value
    return found


def check_round(writers: list[Writer], held: dict, counts_before: dict, *, both_wrote: bool = False) -> list[str]:
    """All problems of one round. `both_wrote` says that each master wrote alone."""
    problems, shared = [], {}
    for writer in writers:
        for item, values in writer.may_be.items():
            if item[2].startswith("shared"):
                shared.setdefault(item, []).extend(values)
            elif held.get(item) not in values:
                problems.append(f"{item}: {held.get(item)} instead of {values[:5]}")
        name = ("H", "counts", f"w{writer.number}")
        found, least = int(held.get(name, 0)), counts_before.get(name, 0) + writer.counted
        if not least <= found <= least + writer.uncounted and (writer.counts_at_one or not both_wrote):
            problems.append(f"{name}: {found} instead of {least} to {least + writer.uncounted}")
    problems += [
        f"{item}: {held.get(item)} is nobody's last value"
        for item, values in shared.items()
        if held.get(item) not in values
    ]
    return problems


def check_writable(pair: Pair):
    """Asserts that a healthy pair accepts a write. The HA API answers a refusal and an outage with the same status."""
    master = pair.masters[0]
    with contextlib.closing(Http(master.ha_port, host=master.host)) as client:
        status = client.request("POST", "/put?key=probe", "value").status
    assert status == 200, f"the first write got status {status}"


def wait_for_writes(writers: list[Writer], threads: list[Background]):
    """Waits until WRITES_MIN more writes are acknowledged."""
    target = sum(writer.acknowledged for writer in writers) + WRITES_MIN

    def is_reached() -> bool:
        assert not any(thread.done() for thread in threads), "a writer has stopped"
        return sum(writer.acknowledged for writer in writers) >= target

    wait_until(is_reached, "writes are acknowledged")


def play(
    pair: Pair, fault, master: Master, rng: random.Random, held: dict[tuple, str], *, plants: bool = False
) -> tuple[list[Writer], float, list[str]]:
    """Writers work while something fails and recovers. Returns them, and what both masters have at the end."""
    over = threading.Event()
    writers = [Writer(number, pair, over, rng.random(), held) for number in range(3)]
    threads = [Background(writer.run) for writer in writers]
    try:
        wait_for_writes(writers, threads)
        fault(pair, master)
        time.sleep(rng.uniform(*FAULT_S[master.process is None]))
        if plants:
            wait_for_writes(writers, threads)
            over.set()
            for thread in threads:
                thread.result()
            other = next(one for one in pair.masters if one is not master)
            connection = other.connect()
            connection.call("SELECT", 2)
            for key in connection.call("KEYS", "hustdb:binlog:*"):
                connection.call("DEL", key)
        pair.heal()
        if not plants:
            wait_for_writes(writers, threads)
    finally:
        over.set()
        for thread in threads:
            thread.result()
    items, seconds = ([], 0) if plants else pair.wait_until_equal()
    return writers, seconds, items


def run_rounds(options) -> int:
    """All rounds with one pair. Returns how many problems there were."""
    begun, written, slowest, counts, held = time.monotonic(), 0, 0.0, {}, {}
    with Pair() as pair:
        check_writable(pair)
        faults = [kill, replace, pause, *([unplug, cut, split] if pair.network else [])]
        for index in range(options.rounds):
            rng = random.Random(f"{options.seed}-{index}")
            fault = globals()[options.only] if options.only else faults[index % len(faults)]
            master = pair.masters[index // len(faults) % 2]
            writers = []
            try:
                writers, seconds, items = play(pair, fault, master, rng, held)
                held = value_of(items)
                problems = check_round(writers, held, counts, both_wrote=fault in (cut, split))
                counts = {item: int(value) for item, value in held.items() if item[1] == "counts"}
            except (AssertionError, OSError, ServerDied) as error:
                problems, seconds = [str(error)], 0
            done = sum(writer.acknowledged for writer in writers)
            unanswered = sum(writer.unanswered + writer.uncounted for writer in writers)
            written, slowest = written + done, max(slowest, seconds)
            print(
                f"round {index:3} {fault.__name__:8} {master.number} acknowledged {done:5}, others {unanswered:3}, equal after {seconds:.1f} s",
                flush=True,
            )
            if problems:
                print("\n".join(f"  PROBLEM {one}" for one in problems[:10]), flush=True)
                for node in pair.nodes:
                    node.keep = True
                return len(problems)
    print(
        f"{options.rounds} rounds, seed {options.seed}: {written} acknowledged writes, none lost, equal after at most "
        f"{slowest:.1f} s; {time.monotonic() - begun:.0f} s"
    )
    return 0


def plant(options) -> int:
    """Removes what an absent master has missed. Returns 1 if nobody notices."""
    with Pair() as pair:
        check_writable(pair)
        master = pair.masters[0]
        writers, _, _ = play(pair, kill, master, random.Random(options.seed), {}, plants=True)
        wait_until(lambda: not master.binlog_length(), "it leads again")
        problems = check_round(writers, value_of(master.items()), {})
    print(f"reported: {problems[0]}, and {len(problems) - 1} more" if problems else "NOT REPORTED")
    return int(not problems)


def main() -> int:
    """The exit status."""
    options = argument_parser(__doc__)
    options.add_argument("--rounds", type=int, default=100)
    options.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    options.add_argument("--only", default="", help="only this fault")
    options.add_argument("--plant", action="store_true", help="see whether lost writes are noticed")
    options = options.parse_args()
    enter_namespace()
    print(f"seed {options.seed}")
    return 1 if (plant if options.plant else run_rounds)(options) else 0


if __name__ == "__main__":
    sys.exit(main())
