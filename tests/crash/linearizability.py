"""Whether a history of one key has an order that explains it: linearizability, after Wing and Gong (1993) and Lowe (2017).

A history is what clients know: when they asked, when they were answered, and with what. It is linearizable if each
operation can take effect at one moment between the two, so that every answer is right. An operation without an answer may
have taken effect at any later moment, or never.

The key is a register that is read, written and compared-and-set. Values are unique, so a value names one write.

What this deliberately is not: a checker of several keys at once. Keys that are always written together by one
transaction count as one register, whose value they all show.
"""

import dataclasses
import itertools
import math

READ, WRITE, SWAP = "read", "write", "compare-and-set"
# Steps after which a history counts as undecided, which is no pass.
STEPS_MAX = 400_000


@dataclasses.dataclass
class Operation:
    """What one client asked of the key, and what it knows of the outcome."""

    kind: str
    asked: float
    # What was written; of a read, what was found.
    value: object = None
    # Compare-and-set: the value that the key must have.
    wanted: object = None
    # Compare-and-set: whether it took place.
    done: bool | None = None
    answered: float = math.inf
    client: str = ""

    def after(self, state: object) -> tuple[bool, object]:
        """Whether the answer is right if the key holds `state`, and what the key holds then."""
        if self.kind == READ:
            return self.value == state, state
        if self.kind == WRITE:
            return True, self.value
        matches = state == self.wanted
        is_right = self.done is None or self.done == matches
        return is_right, self.value if matches else state


class _Event:
    """A question or an answer, in a list that is ordered by time."""

    __slots__ = ("answer", "before", "behind", "number", "operation")

    def __init__(self, operation: Operation | None, number: int):
        self.operation, self.number = operation, number
        self.answer = self.before = self.behind = None

    def take_out(self):
        for event in (self, self.answer):
            if event:
                event.before.behind = event.behind
                if event.behind:
                    event.behind.before = event.before

    def put_back(self):
        for event in (self.answer, self):
            if event:
                event.before.behind = event
                if event.behind:
                    event.behind.before = event


def _chain(operations: list[Operation]) -> _Event:
    """The head of the list of all events."""
    timed = []
    for number, operation in enumerate(operations):
        question = _Event(operation, number)
        timed.append((operation.asked, 0, number, question))
        if operation.answered != math.inf:
            question.answer = _Event(None, number)
            timed.append((operation.answered, 1, number, question.answer))
    head = last = _Event(None, -1)
    for *_, event in sorted(timed, key=lambda one: one[:3]):
        last.behind, event.before = event, last
        last = event
    return head


def _has_order(operations: list[Operation]) -> bool | None:
    """Whether there is an order that explains all answers. `None`: not decided in `STEPS_MAX`."""
    head = _chain(operations)
    left = sum(operation.answered != math.inf for operation in operations)
    state, taken, path, seen = None, 0, [], set()
    event = head.behind
    for _ in range(STEPS_MAX):
        if left == 0:
            return True
        if event is not None and event.operation:
            is_right, following = event.operation.after(state)
            found = (taken | 1 << event.number, following)
            if is_right and found not in seen:
                seen.add(found)
                path.append((event, state, taken))
                taken, state = found
                left -= event.answer is not None
                event.take_out()
                event = head.behind
            else:
                event = event.behind
            continue
        # The next answer cannot be explained by what was ordered so far.
        if not path:
            return False
        event, state, taken = path.pop()
        event.put_back()
        left += event.answer is not None
        event = event.behind
    return None


def problem(operations: list[Operation]) -> str:
    """What is wrong with the history of a key that did not exist at first; empty when nothing is."""
    operations = [one for one in operations if one.kind != READ or one.answered != math.inf]
    found = {one.value for one in operations if one.kind == READ}
    written = {None} | {one.value for one in operations if one.kind != READ}
    if invented := found - written:
        return f"nobody wrote {invented}"
    # An unanswered write that nobody has seen seldom explains anything: without them there is far less to try.
    seen = found | {one.wanted for one in operations if one.kind == SWAP}
    fewer = [one for one in operations if one.answered != math.inf or one.value in seen]
    if _has_order(fewer):
        return ""
    order = _has_order(operations)
    if order is None:
        return f"not decided in {STEPS_MAX} steps: {len(operations)} operations"
    return "" if order else f"no order explains it:\n{shortest(operations)}"


def shortest(operations: list[Operation]) -> str:
    """The operations up to the first answer that cannot be explained, the last ones in full."""
    ends = sorted(one.answered for one in operations if one.answered != math.inf)
    low, high = 0, len(ends) - 1
    while low < high:
        middle = (low + high) // 2
        if _has_order(_until(operations, ends[middle])):
            low = middle + 1
        else:
            high = middle
    shown = sorted(_until(operations, ends[low]), key=lambda one: one.answered)
    known = [one for one in shown if one.answered != math.inf][-12:]
    unknown = [one for one in shown if one.answered == math.inf]
    return "\n".join(f"      {_told(one)}" for one in known + unknown)


def _until(operations: list[Operation], end: float) -> list[Operation]:
    """What was known at that time: what had no answer yet counts as unknown."""
    begun = [one for one in operations if one.asked <= end]
    known = [one if one.answered <= end else dataclasses.replace(one, answered=math.inf, done=None) for one in begun]
    return [one for one in known if one.kind != READ or one.answered != math.inf]


def _told(one: Operation) -> str:
    what = {
        READ: f"read {one.value}",
        WRITE: f"write {one.value}",
        SWAP: f"compare-and-set {one.wanted} -> {one.value}: {one.done}",
    }[one.kind]
    return f"{one.asked:9.3f} .. {one.answered:9.3f}  {one.client:24} {what}"


def plant_stale_read(operations: list[Operation]) -> bool:
    """Makes one read show what was overwritten before it began. Returns whether there was one to bend."""
    writes = [one for one in operations if one.kind == WRITE and one.answered != math.inf]
    reads = [one for one in operations if one.kind == READ and one.answered != math.inf]
    for read in sorted(reads, key=lambda one: -one.asked):
        before = sorted((one for one in writes if one.answered < read.asked), key=lambda one: one.asked)
        for old, new in itertools.pairwise(before):
            if old.answered < new.asked and old.value != read.value:
                read.value = old.value
                return True
    return False


def plant_lost_write(operations: list[Operation]) -> bool:
    """Has the last reads show the state before the last write. Returns whether there was a write to lose."""
    writes = [one for one in operations if one.kind == WRITE and one.answered != math.inf]
    for lost in sorted(writes, key=lambda one: -one.asked):
        earlier = [one for one in writes if one.answered < lost.asked]
        reads = (one for one in operations if one.kind == READ and one.answered != math.inf)
        readers = [one for one in reads if lost.answered < one.asked]
        if earlier and readers:
            old = max(earlier, key=lambda one: one.asked).value
            for reader in readers:
                reader.value = old
            return True
    return False
