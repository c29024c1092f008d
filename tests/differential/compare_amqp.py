"""Sends random sequences of AMQP methods to Larder and to a real RabbitMQ 3.10, and compares the outcomes.

    sequence:  declare and bind | random steps | close the channels | drain and delete the queues

After each step, both servers must have sent the same replies, errors, deliveries, returns and confirms, and each queue
must have the same numbers of messages and consumers. Both servers work in the background, so they are polled until they
agree. A difference counts only if it repeats in runs that wait longer.

Each sequence has a seed. A failure prints the seed and a shortened sequence; `--seed N --sequences 1` repeats it.
`amqp_equivalence.py` lists what is not compared. The exit status is 1 if a sequence differed.
"""

import collections
import contextlib
import dataclasses
import itertools
import multiprocessing
import os
import random
import sys
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

from tests.differential.amqp_client import Channel, Client
from tests.differential.amqp_equivalence import Outcome, Rules
from tests.differential.amqp_sequences import CHANNELS, SHORT_TTL_MS, Generator, Sequence, Step
from tests.harness import Server
from tests.harness.modules import argument_parser
from tests.harness.rabbitmq import LOW_CPU, RabbitMq

SHRINK_SECONDS_MAX = 60


class Patience(NamedTuple):
    """How long a run waits after a step."""

    # The outcomes must stay equal for this many further polls, with this pause before each.
    polls: int
    pause_s: float
    # After this time, unequal outcomes are a difference.
    timeout_s: float


FIRST_RUN = Patience(0, 0, 0.5)
REPEATS = [Patience(2, 0.002, 0.5), Patience(3, 0.005, 2), Patience(4, 0.02, 10)]


class Difference(NamedTuple):
    """The first step whose outcomes differ."""

    step_count: int
    step: Step
    larder: Outcome
    rabbitmq: Outcome

    def parts(self) -> list[str]:
        names = self.larder.keys() | self.rabbitmq.keys()
        return sorted(name for name in names if self.larder.get(name) != self.rabbitmq.get(name))

    def __str__(self) -> str:
        lines = [f"  after {self.step}"]
        for name in self.parts():
            lines += [f"  {name}", f"    Larder   {self.larder.get(name)}", f"    RabbitMQ {self.rabbitmq.get(name)}"]
        return "\n".join(lines)


def with_prefix(value: Any, prefix: str) -> Any:
    """Replaces "$" in all names."""
    if isinstance(value, dict):
        return {name: with_prefix(one, prefix) for name, one in value.items()}
    if isinstance(value, list):
        return [with_prefix(one, prefix) for one in value]
    return value.replace("$", prefix) if isinstance(value, str) else value


class Run:
    """One run of a sequence on both servers."""

    numbers = itertools.count()

    def __init__(self, clients: tuple[Client, Client], sequence: Sequence, patience: Patience) -> None:
        self.clients, self.sequence, self.patience = clients, sequence, patience
        self.larder, self.rabbitmq = clients
        self.prefix = f"{os.getpid()}-{next(self.numbers)}-"
        for client in clients:
            client.begin(self.prefix, sequence.modes)
        self.rules = Rules(sequence, self.rabbitmq)
        self.sent: list[Step] = []
        self.counts: collections.Counter[str] = collections.Counter()
        self.early_end: str | None = None

    def steps(self) -> Iterator[Step]:
        """Yields the steps of the sequence, and then those that show what it has left behind."""
        for step in self.sequence.steps:
            yield step._replace(arguments=with_prefix(step.arguments, self.prefix))
        for where in [where for where in CHANNELS if where in self.rabbitmq.channels]:
            yield Step(where, "Channel.Close", {"reply_code": 200, "class_id": 0, "method_id": 0})
        for number, (queue, connection) in enumerate(list(self.rabbitmq.declarers.items())):
            if self.rabbitmq.counts.get(queue, {}).get("messages"):
                arguments = {"queue": queue, "consumer_tag": f"drain{number}", "no_ack": True}
                yield Step((connection, 1), "Basic.Consume", arguments)
        if "lifetimes" in self.sequence.features:
            for exchange in self.declared("exchange"):
                yield Step((0, 1), "Exchange.Declare", {"exchange": exchange, "passive": True})

    def declared(self, kind: str) -> list[str]:
        return sorted({step.arguments[kind] for step in self.sent if step.method == f"{kind.title()}.Declare"})

    def resolve(self, step: Step) -> tuple[Step, Step] | None:
        """Replaces `pick` with each server's tag. Returns `None` if the step does not apply now."""
        if "pick" not in step.arguments:
            return step, step
        arguments = dict(step.arguments)
        pick, is_settled = arguments.pop("pick"), arguments.pop("is_settled", False)
        if step.method == "Basic.Cancel":
            if not (tags := list(self.rabbitmq.consumers)):
                return None
            tag = tags[pick % len(tags)]
            return (Step(self.rabbitmq.consumers[tag].channel, step.method, {"consumer_tag": tag}),) * 2
        if is_settled:
            where = step.channel
            channels = [client.channels.get(where, Channel()) for client in self.clients]
            settled = set(channels[0].settled_tags).intersection(channels[1].settled_tags)
            chosen = [max(settled, default=channels[0].tag_last + 1)] * 2
        else:
            unacked = sorted((one, at) for at, its in self.rabbitmq.channels.items() for one in its.unacked.values())
            if not unacked:
                return None
            delivery, where = unacked[pick % len(unacked)]
            tables = [client.channels[where].unacked for client in self.clients]
            chosen = [next(tag for tag in table if table[tag] == delivery) for table in tables]
            earlier = [{table[tag] for tag in table if tag < last} for table, last in zip(tables, chosen, strict=True)]
            if arguments.get("multiple") and earlier[0] != earlier[1]:
                arguments["multiple"] = False
        ours, theirs = (Step(where, step.method, {"delivery_tag": tag} | arguments) for tag in chosen)
        return ours, theirs

    def outcomes(self) -> Iterator[tuple[Outcome, Outcome]]:
        """Polls both servers, and yields the outcomes whenever they have stopped changing."""
        polls, pause_s, _ = self.patience
        if "dead letters" in self.sequence.features:
            polls += 1
        if "short ttl" in self.sequence.features:
            polls, pause_s = polls + 1, pause_s + 2 * SHORT_TTL_MS / 1000
        previous, unchanged = None, 0
        while True:
            for action in Client.poll, Client.wait:
                for client in self.clients:
                    action(client)
            current = self.larder.outcome(), self.rabbitmq.outcome()
            previous, unchanged = current, unchanged + 1 if current == previous else 0
            if unchanged >= polls:
                yield current
            if pause_s or unchanged > polls:
                time.sleep(max(pause_s, min(unchanged - polls, 20) / 1000))

    def perform(self, steps: tuple[Step, Step]) -> Difference | None:
        """Sends a step to both servers, and waits until they agree or the time is up."""
        step, before = steps[1], dict(self.rabbitmq.counts)
        may_close = self.rules.may_close(step.channel)
        self.sent.append(step)
        for client, own in zip(self.clients, steps, strict=True):
            client.events = {}
            client.send(own)
        for client in self.clients:
            client.wait()
        larder, rabbitmq = self.larder.outcome(), self.rabbitmq.outcome()
        if larder == rabbitmq and "refusal" in rabbitmq and not may_close:
            self.early_end = "an error closed a channel, with an undefined outcome"
            return None
        # Most of the time goes into polls, and these methods move no messages.
        if larder == rabbitmq and "reply" in rabbitmq and step.method.startswith(("Exchange.", "Queue.Bind")):
            return None
        deadline = time.monotonic() + self.patience.timeout_s
        for larder, rabbitmq in self.outcomes():
            self.rules.observe(step, before, rabbitmq)
            if excuse := self.rules.excuse(larder, rabbitmq):
                self.early_end = f"documented difference: {excuse}"
                break
            # The exclusive queues of a closed connection are locked until they are deleted.
            if larder == rabbitmq and all(isinstance(count, dict) for count in self.rabbitmq.counts.values()):
                break
            if deadline < time.monotonic():
                return Difference(len(self.sent), step, larder, rabbitmq)
        self.count(step, rabbitmq)
        return None

    def count(self, step: Step, outcome: Outcome) -> None:
        for name, events in outcome.items():
            for event in events if isinstance(events, list) else []:
                if name == "refusal":
                    self.counts[f"error {event['reply_code']}"] += 1
                elif name == "confirms":
                    self.counts["confirm" if event[0] == "Basic.Ack" else "negative confirm"] += 1
                elif isinstance(event, dict) and "body" in event:
                    self.counts["return" if "reply_code" in event else "delivery"] += 1
                    for death in event.get("headers", {}).get("x-death", [])[:1]:
                        self.counts[f"dead letter ({death['reason']})"] += 1

    def compare(self) -> Difference | None:
        """Runs the steps up to the first difference, and cleans up."""
        difference = None
        for step in self.steps():
            steps = self.resolve(step)
            if steps is None or not self.rules.is_defined(steps[1]):
                continue
            difference = self.perform(steps)
            if difference or self.early_end:
                break
        for client in self.clients:
            self.clean_up(client)
        return difference

    def clean_up(self, client: Client) -> None:
        steps = [
            Step(where, "Channel.Close", {"reply_code": 200, "class_id": 0, "method_id": 0})
            for where in {*CHANNELS, *(consumer.channel for consumer in client.consumers.values())}
            if where in client.channels
        ]
        steps += [Step((at, 1), "Queue.Delete", {"queue": queue}) for queue, at in client.declarers.items()]
        steps += [Step((0, 1), "Exchange.Delete", {"exchange": exchange}) for exchange in self.declared("exchange")]
        for step in steps:
            client.send(step)
            client.wait()


class Result(NamedTuple):
    """What one seed has shown."""

    seed: int
    methods: collections.Counter[str]
    events: collections.Counter[str]
    ending: str
    report: str | None


class Comparison:
    """Runs sequences. Each process has its own connections."""

    def __init__(self, ports: tuple[int, int], *, shrinks: bool) -> None:
        self.ports, self.shrinks = ports, shrinks

    def __call__(self, seeds: range) -> list[Result]:
        self.clients = Client(self.ports[0]), Client(self.ports[1])
        results = [self.examine(seed) for seed in seeds]
        for client in self.clients:
            for connection in list(client.wires):
                client.disconnect(connection)
        return results

    def examine(self, seed: int) -> Result:
        sequence = Generator(seed).sequence()
        run = Run(self.clients, sequence, FIRST_RUN)
        difference = first = run.compare()
        for patience in REPEATS:
            if difference is None:
                break
            run = Run(self.clients, sequence, patience)
            difference = run.compare()
        methods = collections.Counter(step.method for step in run.sent)
        if difference:
            return Result(seed, methods, run.counts, "differed", self.report(seed, sequence, run, difference))
        ending = run.early_end or ("equal when repeated" if first else "equal")
        return Result(seed, methods, run.counts, ending, None)

    def report(self, seed: int, sequence: Sequence, run: Run, difference: Difference) -> str:
        """Removes steps while the same method still differs, and describes the result."""
        deadline, size = time.monotonic() + SHRINK_SECONDS_MAX * self.shrinks, len(sequence.steps) // 2
        while size:
            for end in range(len(sequence.steps), 0, -size):
                if deadline <= time.monotonic():
                    break
                steps = sequence.steps[: max(end - size, 0)] + sequence.steps[end:]
                shorter = dataclasses.replace(sequence, steps=steps)
                again = Run(self.clients, shorter, REPEATS[0])
                if (found := again.compare()) and found.step.method == difference.step.method:
                    sequence, run, difference = shorter, again, found
            size //= 2
        used = {step.channel for step in run.sent}
        modes = [f"{at[0]}/{at[1]} opens with {mode}" for at, mode in sequence.modes.items() if mode and at in used]
        lines = [f"DIFFERS  seed {seed}, in {len(run.sent)} steps (connection/channel, method):"]
        lines += [f"    {line}" for line in [*modes, *run.sent]]
        return "\n".join([*lines, str(difference)]).replace(run.prefix, "")


def listed(counts: collections.Counter[str]) -> str:
    return ", ".join(f"{count} {name}" for name, count in counts.most_common())


def main() -> int:
    """Starts both servers, runs the sequences and prints a summary."""
    options = argument_parser(__doc__)
    options.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="the first seed")
    options.add_argument("--sequences", type=int, default=500, help="the number of sequences")
    options.add_argument("--jobs", type=int, default=3, help="the number of sequences that run at the same time")
    options.add_argument("--keep-going", action="store_true", help="go on after a difference, and do not shorten it")
    chosen = options.parse_args()
    seeds = range(chosen.seed, chosen.seed + chosen.sequences)
    results: list[Result] = []
    with contextlib.ExitStack() as stack:
        larder = stack.enter_context(Server(amqp=True))
        larder.start()
        rabbitmq = RabbitMq(erlang_flags=LOW_CPU)
        stack.callback(rabbitmq.stop)
        ports = larder.amqp_port, rabbitmq.port
        comparison = Comparison(ports, shrinks=not chosen.keep_going)
        pool = stack.enter_context(multiprocessing.get_context("spawn").Pool(chosen.jobs))
        for batch in pool.imap_unordered(comparison, (seeds[at : at + 10] for at in range(0, len(seeds), 10))):
            results += batch
            reports = [result.report for result in batch if result.report]
            for report in reports:
                print(report, flush=True)
            if reports and not chosen.keep_going:
                break
    methods = sum((result.methods for result in results), collections.Counter[str]())
    endings = collections.Counter(result.ending for result in results)
    print(f"{methods.total()} steps: {listed(methods)}")
    print(f"compared: {listed(sum((result.events for result in results), collections.Counter[str]()))}")
    for ending, count in endings.most_common():
        print(f"{count:6} {ending}")
    print(f"from seed {chosen.seed}: {endings['differed']} of {len(results)} sequences differed")
    return 1 if endings["differed"] else 0


if __name__ == "__main__":
    sys.exit(main())
