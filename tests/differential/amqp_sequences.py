"""Generates the random sequences of `compare_amqp.py`.

A sequence uses a few names and a random subset of the features, so that its steps interact. Each queue receives dead
letters from at most one queue, because RabbitMQ does not define the order of those from several.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

# The number of a connection, and that of a channel in it.
ChannelId = tuple[int, int]

CHANNELS = [(0, 2), (0, 3), (1, 2)]
# Declarations often fail, which closes their channel, so most of them have a channel of their own.
DECLARING_CHANNELS = [(0, 1), (0, 1), (1, 1)]
# The runner replaces "$" with a prefix that no other run has.
QUEUES = ["$q0", "$q1", "$q2"]
EXCHANGES = ["$x0", "$x1", "$x2"]
KEYS = ["a", "a", "b", "a.b", "a.b.c", ""]
PATTERNS = [*KEYS, "#", "*", "a.*", "a.#", "#.b", "*.b.#", "#.#", "*.*"]
# A message with the short TTL expires before the next step. One with the long TTL never does.
SHORT_TTL_MS, LONG_TTL_MS = 3, 3_600_000
STEPS = 24
DLX = "x-dead-letter-exchange"

# The share of the sequences that have each feature.
FEATURES = {
    "routing": 0.35,
    "dead letters": 0.5,
    "ttl": 0.35,
    "short ttl": 0.08,
    "limits": 0.4,
    "refusals": 0.15,
    "priorities": 0.2,
    "consumer priorities": 0.3,
    "single consumer": 0.12,
    "global qos": 0.2,
    "lifetimes": 0.25,
    "transactions": 0.15,
    "mistakes": 0.25,
}
# RabbitMQ creates a quorum queue slowly, and only these have a delivery limit there.
QUORUM_SHARE = 0.03


class Step(NamedTuple):
    """An AMQP method with the arguments of pika's class for it, or "disconnect".

    In place of a delivery or consumer tag, `pick` selects one of those that exist when the step runs.
    """

    channel: ChannelId
    method: str
    arguments: dict[str, Any]

    def __str__(self) -> str:
        arguments = " ".join(f"{name}={value!r}" for name, value in self.arguments.items() if value not in (None, {}))
        return f"{self.channel[0]}/{self.channel[1]} {self.method} {arguments}"


@dataclass
class Sequence:
    """The steps, and what the runner must know about them."""

    steps: list[Step]
    features: set[str]
    # The method that a channel sends whenever it opens, if any.
    modes: dict[ChannelId, str | None]
    # For each queue, the only queue whose dead letters it may receive.
    sources: dict[str, str]


def dead_letter_exchange(queue: str) -> str:
    return queue.replace("q", "d")


class Generator:
    """Draws one sequence."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.features = {name for name, share in FEATURES.items() if rng.random() < share}
        if rng.random() < QUORUM_SHARE:
            self.features = {"quorum", "dead letters"}
        if "refusals" in self.features:
            # A commit that a queue refuses is a documented difference.
            self.features = (self.features | {"limits"}) - {"transactions"}
        self.queues = QUEUES[: rng.choice([1, 2, 2, 3, 3])]
        self.exchanges = EXCHANGES[: rng.randint(1, 3)] if "routing" in self.features else []
        self.channels = rng.sample(CHANNELS, rng.randint(1, 3))
        self.sources = {queue: rng.choice([self.queues[0], *self.queues]) for queue in self.queues}
        if "quorum" in self.features:
            self.sources[self.queues[0]] = self.queues[0]
        # These get no dead letters if there are limits, which Larder applies once to messages that arrive together.
        self.prioritized = [queue for queue in self.queues if self.chance(0.6, "priorities")]
        self.modes = {channel: self.mode() for channel in CHANNELS}
        self.declarations = {queue: self.queue_options(queue) for queue in self.queues}
        self.declarations |= {exchange: self.exchange_options() for exchange in self.exchanges}
        self.bindings: list[Step] = []
        self.count = 0

    def chance(self, share: float, feature: str | None = None) -> bool:
        return (feature is None or feature in self.features) and self.rng.random() < share

    def mode(self) -> str | None:
        if self.chance(0.7, "transactions"):
            return "Tx.Select"
        # Only a confirm shows that a queue has refused a message.
        return "Confirm.Select" if "refusals" in self.features or self.chance(0.3) else None

    def ttl_ms(self) -> int | None:
        if self.chance(0.4, "short ttl"):
            return SHORT_TTL_MS
        return self.rng.choice([0, 0, LONG_TTL_MS]) if self.chance(0.35, "ttl") else None

    def targets(self, queue: str) -> list[str]:
        targets = [target for target, source in self.sources.items() if source == queue]
        return [target for target in targets if not ("limits" in self.features and target in self.prioritized)]

    def queue_options(self, queue: str) -> dict[str, Any]:
        rng = self.rng
        arguments: dict[str, Any] = {}
        if self.chance(0.85, "dead letters"):
            arguments[DLX] = dead_letter_exchange(queue)
            if self.targets(queue) and self.chance(0.4):
                arguments |= {DLX: "", "x-dead-letter-routing-key": rng.choice(self.targets(queue))}
            elif self.chance(0.3):
                arguments["x-dead-letter-routing-key"] = rng.choice(KEYS)
        if "quorum" in self.features and queue == self.queues[0]:
            arguments |= {"x-queue-type": "quorum", "x-delivery-limit": rng.randint(0, 2)}
            return {"durable": True, "arguments": arguments}
        if (ttl_ms := self.ttl_ms()) is not None:
            arguments["x-message-ttl"] = ttl_ms
        if self.chance(0.6, "limits"):
            arguments["x-max-length"] = rng.choice([0, 1, 1, 2, 3])
        if self.chance(0.3, "limits"):
            arguments["x-max-length-bytes"] = rng.choice([0, 5, 10, 20])
        if self.chance(0.7, "refusals"):
            arguments["x-overflow"] = rng.choice(["reject-publish", "reject-publish", "reject-publish-dlx"])
        if queue in self.prioritized:
            arguments["x-max-priority"] = rng.choice([1, 2, 3])
        if self.chance(0.7, "single consumer"):
            arguments["x-single-active-consumer"] = True
        if self.chance(0.1, "lifetimes"):
            arguments["x-expires"] = LONG_TTL_MS
        flags = {"durable": self.chance(0.03)}
        flags |= {"exclusive": self.chance(0.25, "lifetimes"), "auto_delete": self.chance(0.4, "lifetimes")}
        return {name: True for name, is_set in flags.items() if is_set} | {"arguments": arguments}

    def exchange_options(self) -> dict[str, Any]:
        options: dict[str, Any] = {"type": self.rng.choice(["direct", "fanout", "topic", "topic", "headers"])}
        if self.chance(0.3):
            options["arguments"] = {"alternate-exchange": self.rng.choice(EXCHANGES)}
        if self.chance(0.4, "lifetimes"):
            options["auto_delete"] = True
        if self.chance(0.1, "mistakes"):
            options["internal"] = True
        return options

    def headers(self) -> dict[str, Any]:
        names = self.rng.sample(["h", "i", "x-j"], self.rng.randint(0, 2))
        return {name: self.rng.choice([1, 1, "v", True, None]) for name in names}

    def on_channel(self, method: str, **arguments: Any) -> Step:
        return Step(self.rng.choice(self.channels), method, arguments)

    def declaring(self, method: str, **arguments: Any) -> Step:
        return Step(self.rng.choice(self.channels if self.chance(0.1) else DECLARING_CHANNELS), method, arguments)

    def queue(self) -> str:
        return "$missing" if self.chance(0.03, "mistakes") else self.rng.choice([self.queues[0], *self.queues])

    def exchange(self) -> str:
        return self.rng.choice(["$missing", ""] if self.chance(0.05, "mistakes") else self.exchanges)

    def declare_queue(self) -> Step:
        queue = self.rng.choice(self.queues)
        options = self.queue_options(queue) if self.chance(0.4, "mistakes") else self.declarations[queue]
        if self.chance(0.2) and "arguments" in options and "quorum" not in self.features:
            options = options | {"passive": True}
        return self.declaring("Queue.Declare", queue=queue, **options)

    def declare_exchange(self) -> Step:
        exchange = self.rng.choice(self.exchanges)
        options = self.exchange_options() if self.chance(0.4, "mistakes") else self.declarations[exchange]
        return self.declaring("Exchange.Declare", exchange=exchange, passive=self.chance(0.2), **options)

    def bind(self) -> Step:
        source = self.exchange()
        kind = self.declarations.get(source, {}).get("type")
        arguments = self.headers() if kind == "headers" or self.chance(0.1) else {}
        if kind == "headers" and self.chance(0.7):
            arguments["x-match"] = self.rng.choice(["all", "any", "all-with-x", "any-with-x"])
        options = {"routing_key": self.rng.choice(PATTERNS if kind == "topic" else KEYS), "arguments": arguments}
        if self.chance(0.25):
            step = self.declaring("Exchange.Bind", destination=self.exchange(), source=source, **options)
        else:
            step = self.declaring("Queue.Bind", queue=self.queue(), exchange=source, **options)
        self.bindings.append(step)
        return step

    def unbind(self) -> Step:
        bound = self.rng.choice(self.bindings) if self.chance(0.8) else self.bind()
        arguments = bound.arguments | {"arguments": dict(reversed(bound.arguments["arguments"].items()))}
        return self.declaring(bound.method.replace("Bind", "Unbind"), **arguments)

    def publish(self) -> Step:
        rng = self.rng
        self.count += 1
        exchange = self.exchange() if self.chance(0.8, "routing") else ""
        keys = KEYS if exchange else self.queues
        headers = self.headers() if self.chance(0.6, "routing") else {}
        headers |= {name: [rng.choice(keys)] for name in ("CC", "BCC") if self.chance(0.06)}
        properties: dict[str, Any] = {"headers": headers} if headers else {}
        # RabbitMQ overlooks the expiry of a message that goes to the front of its queue.
        if self.chance(0 if "priorities" in self.features else 0.6) and (ttl_ms := self.ttl_ms()) is not None:
            properties["expiration"] = str(ttl_ms)
        if self.chance(0.7, "priorities"):
            properties["priority"] = rng.randint(0, 4)
        if self.chance(0.1):
            properties |= {"delivery_mode": rng.randint(1, 2), "correlation_id": "c", "timestamp": 1}
        return self.on_channel(
            "Basic.Publish",
            exchange=exchange,
            routing_key=rng.choice(KEYS) if exchange else self.queue(),
            mandatory=self.chance(0.3),
            properties=properties,
            body=b"" if self.chance(0.03) else b"m%d" % self.count + b"." * rng.choice([0, 0, 3, 8]),
        )

    def consume(self) -> Step:
        self.count += 1
        return self.on_channel(
            "Basic.Consume",
            queue=self.queue(),
            consumer_tag=f"c{self.count}",
            no_ack=self.chance(0.15),
            exclusive=self.chance(0.15, "lifetimes"),
            arguments={"x-priority": self.rng.randint(-2, 5)} if self.chance(0.8, "consumer priorities") else {},
        )

    def qos(self) -> Step:
        count = self.rng.choice([0, 1, 1, 1, 2, 3])
        return self.on_channel("Basic.Qos", prefetch_count=count, global_qos=self.chance(0.7, "global qos"))

    def pick(self) -> int:
        return self.rng.randrange(60)

    def settle(self) -> Step:
        method = self.rng.choice(["Basic.Ack", "Basic.Nack", "Basic.Nack", "Basic.Reject"])
        arguments: dict[str, Any] = {"pick": self.pick()}
        if method != "Basic.Reject" and self.chance(0.3):
            arguments = {"delivery_tag": 0, "multiple": True} if self.chance(0.2) else arguments | {"multiple": True}
        if "pick" in arguments and self.chance(0.1, "mistakes"):
            arguments["is_settled"] = True
        if method != "Basic.Ack":
            arguments["requeue"] = self.chance(0.55)
        return self.on_channel(method, **arguments)

    def delete_queue(self) -> Step:
        # RabbitMQ has no conditions for quorum queues.
        share = 0 if "quorum" in self.features else 0.3
        conditions = {"if_unused": self.chance(share), "if_empty": self.chance(share)}
        return self.declaring("Queue.Delete", queue=self.queue(), **conditions)

    def setup(self) -> list[Step]:
        """Declares and binds everything."""
        first = DECLARING_CHANNELS[0]
        steps = [Step(first, "Queue.Declare", {"queue": name} | self.declarations[name]) for name in self.queues]
        for name in self.exchanges:
            steps.append(Step(first, "Exchange.Declare", {"exchange": name} | self.declarations[name]))
        for queue in self.queues:
            exchange = self.declarations[queue]["arguments"].get(DLX)
            if exchange and self.targets(queue):
                kind = self.rng.choice(["fanout", "fanout", "fanout", "direct"])
                steps.append(Step(first, "Exchange.Declare", {"exchange": exchange, "type": kind}))
                for target in self.targets(queue):
                    key = self.rng.choice([queue, target, "a"])
                    steps.append(Step(first, "Queue.Bind", {"queue": target, "exchange": exchange, "routing_key": key}))
        steps += [self.bind() for _ in range(2 * len(self.exchanges))]
        return steps + [self.qos() for _ in self.channels if self.chance(0.7)]

    def sequence(self) -> Sequence:
        names = "routing", "lifetimes", "transactions", "quorum"
        routing, lifetimes, transactions, quorum = (name in self.features for name in names)
        weights: dict[Callable[[], Step], float] = {
            self.publish: 36,
            self.settle: 24,
            self.consume: 8,
            lambda: self.on_channel("Basic.Get", queue=self.queue(), no_ack=self.chance(0.2)): 9,
            self.qos: 6 if "global qos" in self.features else 2,
            # RabbitMQ counts a cancelled consumer of a quorum queue until it has settled its messages.
            lambda: self.on_channel("Basic.Cancel", pick=self.pick()): 0 if quorum else 3,
            lambda: self.on_channel("Basic.Recover", requeue=True): 1,
            lambda: self.on_channel("Channel.Close", reply_code=200, class_id=0, method_id=0): 2,
            lambda: self.on_channel("disconnect"): 6 if quorum else 1,
            lambda: self.declaring("Queue.Purge", queue=self.queue()): 1,
            self.delete_queue: 0.3 + 2 * lifetimes,
            self.declare_queue: 1 + 4 * lifetimes,
            lambda: self.declaring("Queue.Declare", queue="amq.rabbitmq.reply-to", passive=True): 0.1,
            self.declare_exchange: 2 * routing,
            self.bind: 5 * routing,
            self.unbind: 4 * routing,
            lambda: self.declaring("Exchange.Delete", exchange=self.exchange(), if_unused=self.chance(0.4)): routing,
            lambda: self.on_channel("Tx.Commit"): 25 * transactions,
            lambda: self.on_channel("Tx.Rollback"): 3 * transactions,
        }
        steps = self.setup()
        steps += [draw() for draw in self.rng.choices(list(weights), list(weights.values()), k=STEPS)]
        return Sequence(steps, self.features, self.modes, self.sources)
