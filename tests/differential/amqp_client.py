"""The client with which `compare_amqp.py` drives one server. It records everything that the server sends."""

import collections
import contextlib
import functools
import operator
import socket
import struct
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from pika import spec

from tests.differential.amqp_sequences import QUEUES, ChannelId, Step
from tests.harness.amqp import BODY, MESSAGE, METHOD, Wire, frame, long, short

CAPABILITIES = short("capabilities") + b"F" + long(short("consumer_cancel_notify") + b"t\1")
# Cancelling a consumer that does not exist has no effect, and its reply follows all earlier output of the channel.
BARRIER = "barrier"
# A failed passive declare closes its channel, so each queue is counted on its own, from this number on.
COUNTING_CHANNEL = 10
WITHOUT_REPLY = {"Basic.Publish", "Basic.Ack", "Basic.Nack", "Basic.Reject"}
NOT_FOUND = 404


class Delivery(NamedTuple):
    """Identifies a delivery on both servers. Tags do not, because the order of different queues is undefined."""

    queue: str
    # The consumer tag, or "get".
    consumer: str
    number: int


class Consumer(NamedTuple):
    channel: ChannelId
    queue: str
    priority: int
    has_prefetch: bool
    no_ack: bool


@dataclass
class Channel:
    """What the client knows about an open channel."""

    mode: str | None = None
    request: Step | None = None
    replies_due: int = 0
    tag_last: int = 0
    unacked: dict[int, Delivery] = field(default_factory=dict)
    settled_tags: list[int] = field(default_factory=list)
    published_count: int = 0
    unconfirmed: list[int] = field(default_factory=list)
    uncommitted: dict[int, Delivery] = field(default_factory=dict)
    uncommitted_count: int = 0
    prefetch: int = 0
    global_prefetch: int = 0


def encode(number: int, name: str, **arguments: Any) -> bytes:
    """Returns the frame of a method such as "Basic.Ack"."""
    method = operator.attrgetter(name)(spec)(**arguments)
    return frame(METHOD, number, struct.pack(">I", method.INDEX) + b"".join(method.encode()))


encode_cached = functools.lru_cache(maxsize=256)(encode)


@functools.lru_cache(maxsize=4096)
def decode(payload: bytes) -> Any:
    return spec.methods[struct.unpack_from(">I", payload)[0]]().decode(payload, 4)


def read_content(wire: Wire) -> dict[str, Any]:
    """Reads the properties and the body that follow a method."""
    header, body = wire.frame()[2], b""
    while len(body) < struct.unpack_from(">Q", header, 4)[0]:
        body += wire.frame()[2]
    properties = vars(spec.BasicProperties().decode(header[12:]))
    deaths = (properties["headers"] or {}).get("x-death", [])
    # RabbitMQ 3.10 reverses the older entries whenever it adds one.
    deaths[1:] = sorted(deaths[1:], key=operator.itemgetter("queue", "reason"))
    for death in deaths:
        death["time"] = type(death["time"]).__name__
    return {"body": body} | {name: value for name, value in properties.items() if value is not None}


class Client:
    """Opens connections and channels when a step needs them."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.wires: dict[int, Wire] = {}
        self.channels: dict[ChannelId, Channel] = {}
        self.begin("", {})

    def begin(self, prefix: str, modes: dict[ChannelId, str | None]) -> None:
        """Forgets the previous sequence."""
        self.prefix, self.modes = prefix, modes
        # What has arrived since the step began, in streams whose order is defined.
        self.events: dict[str, list[Any]] = {}
        # The ready messages and the consumers of each queue, or the error with which the server refuses to count them.
        self.counts: dict[str, Any] = {}
        # The connection that has declared each queue. It can count even an exclusive one.
        self.declarers: dict[str, int] = {}
        self.consumers: dict[str, Consumer] = {}
        self.delivered: collections.Counter[str] = collections.Counter()

    def outcome(self) -> dict[str, Any]:
        """Returns what the current step has caused so far."""
        return {name: list(events) for name, events in self.events.items()} | self.counts

    def record(self, stream: str, event: object) -> None:
        self.events.setdefault(stream, []).append(event)

    def open(self, where: ChannelId) -> Channel:
        """Returns a channel, and opens it if necessary."""
        connection, number = where
        if connection not in self.wires:
            self.wires[connection] = Wire(self.port, properties=CAPABILITIES)
            self.channels[connection, 1] = Channel()
        if where not in self.channels:
            self.channels[where] = Channel(mode=self.modes.get(where))
            for method in filter(None, ["Channel.Open", self.modes.get(where)]):
                self.request(where, encode_cached(number, method))
            self.wait()
        return self.channels[where]

    def request(self, where: ChannelId, frames: bytes) -> None:
        self.channels[where].replies_due += 1
        self.wires[where[0]].socket.sendall(frames)

    def send(self, step: Step) -> None:
        """Sends a step whose tags are resolved. `wait` reads the reply."""
        where, method, arguments = step.channel, step.method, dict(step.arguments)
        if method == "disconnect":
            return self.disconnect(where[0])
        channel, number, content = self.open(where), where[1], b""
        channel.request = step
        if method == "Basic.Publish":
            body, properties = arguments.pop("body"), spec.BasicProperties(**arguments.pop("properties"))
            content = frame(MESSAGE, number, struct.pack(">HHQ", 60, 0, len(body)) + b"".join(properties.encode()))
            content += frame(BODY, number, body) if body else b""
            channel.published_count += 1
            channel.unconfirmed.append(channel.published_count)
        for tag in self.tags_of(step):
            delivery = channel.unacked.pop(tag)
            if channel.mode == "Tx.Select" and method != "Basic.Recover":
                channel.uncommitted[tag] = delivery
            else:
                channel.settled_tags.append(tag)
        if method in WITHOUT_REPLY:
            channel.uncommitted_count += channel.mode == "Tx.Select"
            content += encode_cached(number, "Basic.Cancel", consumer_tag=BARRIER)
        return self.request(where, encode(number, method, **arguments) + content)

    def tags_of(self, step: Step) -> list[int]:
        """Returns the delivery tags that a step settles."""
        unacked = self.channels.get(step.channel, Channel()).unacked
        tag, is_multiple = step.arguments.get("delivery_tag"), step.arguments.get("multiple")
        if step.method == "Basic.Recover" or (is_multiple and tag == 0):
            return list(unacked)
        if tag not in unacked:
            return []
        return [other for other in unacked if other <= tag] if is_multiple else [tag]

    def disconnect(self, connection: int) -> None:
        """Ends a connection without the closing handshake, and waits until the server has noticed."""
        if wire := self.wires.pop(connection, None):
            with contextlib.closing(wire), contextlib.suppress(ConnectionError):
                wire.socket.shutdown(socket.SHUT_WR)
                while wire.socket.recv(1 << 16):
                    pass
        for where in [where for where in self.channels if where[0] == connection]:
            self.forget(where)

    def forget(self, where: ChannelId) -> None:
        del self.channels[where]
        self.consumers = {tag: consumer for tag, consumer in self.consumers.items() if consumer.channel != where}

    def poll(self) -> None:
        """Asks for the counts of all queues, and sends a barrier on each channel that expects more."""
        requests = {}
        for queue, connection in self.declarers.items():
            where = connection, COUNTING_CHANNEL + QUEUES.index(queue.replace(self.prefix, "$"))
            self.open(where).request = Step(where, "count", {"queue": queue})
            requests[where] = encode_cached(where[1], "Queue.Declare", queue=queue, passive=True)
        expecting = {consumer.channel for consumer in self.consumers.values()}
        expecting |= {where for where, one in self.channels.items() if one.mode == "Confirm.Select" and one.unconfirmed}
        requests |= {where: encode_cached(where[1], "Basic.Cancel", consumer_tag=BARRIER) for where in expecting}
        for where in requests:
            self.channels[where].replies_due += 1
        for connection in {connection for connection, _ in requests}:
            frames = (frames for where, frames in requests.items() if where[0] == connection)
            self.wires[connection].socket.sendall(b"".join(frames))

    def wait(self) -> None:
        """Reads until every request has its reply."""
        for where, channel in list(self.channels.items()):
            while channel.replies_due and where in self.channels:
                _, number, payload = self.wires[where[0]].frame()
                self.handle((where[0], number), decode(payload))

    def handle(self, where: ChannelId, method: Any) -> None:
        if method.NAME == "Connection.Close":
            self.record(f"connection {where[0]}", vars(method))
            self.wires[where[0]].socket.sendall(encode_cached(0, "Connection.CloseOk"))
            return self.disconnect(where[0])
        channel, name = self.channels[where], f"{where[0]}/{where[1]}"
        match method.NAME:
            case "Basic.Deliver":
                consumer = self.consumers[method.consumer_tag]
                self.receive(where, method, consumer.queue, no_ack=consumer.no_ack)
            case "Basic.Return":
                self.record(f"returns on {name}", vars(method) | read_content(self.wires[where[0]]))
            case "Basic.Ack" | "Basic.Nack":
                earlier = [tag for tag in channel.unconfirmed if method.multiple and tag < method.delivery_tag]
                for tag in [*earlier, method.delivery_tag]:
                    self.record("confirms", (method.NAME, tag))
                channel.unconfirmed = [tag for tag in channel.unconfirmed if tag not in (*earlier, method.delivery_tag)]
            case "Basic.Cancel":
                self.record(f"consumer {method.consumer_tag}", "cancelled")
                del self.consumers[method.consumer_tag]
            case "Channel.Close":
                self.wires[where[0]].socket.sendall(encode_cached(where[1], "Channel.CloseOk"))
                self.forget(where)
                self.handle_refusal(channel, method)
            case _:
                channel.replies_due -= 1
                if channel.request and getattr(method, "consumer_tag", None) != BARRIER:
                    self.handle_reply(channel, channel.request, method)
        return None

    def handle_refusal(self, channel: Channel, method: Any) -> None:
        if channel.request is None or channel.request.method != "count":
            self.record("refusal", vars(method))
            return
        queue = channel.request.arguments["queue"]
        self.counts[queue] = method.reply_code
        if method.reply_code == NOT_FOUND:
            del self.counts[queue], self.declarers[queue]

    def handle_reply(self, channel: Channel, request: Step, method: Any) -> None:
        where, arguments = request.channel, request.arguments
        if request.method == "count":
            self.counts[method.queue] = {"messages": method.message_count, "consumers": method.consumer_count}
            return
        if method.NAME == "Basic.GetOk":
            self.receive(where, method, arguments["queue"], no_ack=arguments["no_ack"])
            return
        self.record("reply", (method.NAME, vars(method)))
        match method.NAME:
            case "Queue.DeclareOk" if method.queue.startswith(self.prefix):
                self.declarers[method.queue] = where[0]
            case "Basic.ConsumeOk":
                priority = arguments.get("arguments", {}).get("x-priority", 0)
                consumer = Consumer(where, arguments["queue"], priority, channel.prefetch > 0, arguments["no_ack"])
                self.consumers[method.consumer_tag] = consumer
            case "Basic.CancelOk":
                del self.consumers[method.consumer_tag]
            case "Basic.QosOk" if arguments["global_qos"]:
                channel.global_prefetch = arguments["prefetch_count"]
            case "Basic.QosOk":
                channel.prefetch, channel.global_prefetch = arguments["prefetch_count"], 0
            case "Tx.CommitOk" | "Tx.RollbackOk":
                if method.NAME == "Tx.RollbackOk":
                    channel.unacked |= channel.uncommitted
                channel.uncommitted, channel.uncommitted_count = {}, 0
            case "Channel.CloseOk":
                self.forget(where)

    def receive(self, where: ChannelId, method: Any, queue: str, *, no_ack: bool) -> None:
        """Records a message from basic.deliver or basic.get-ok."""
        channel, message = self.channels[where], vars(method) | read_content(self.wires[where[0]])
        consumer, tag = message.pop("consumer_tag", "get"), message.pop("delivery_tag")
        if tag != channel.tag_last + 1:
            message["unexpected delivery tag"] = tag
        channel.tag_last = tag
        self.delivered[consumer] += 1
        if not no_ack:
            channel.unacked[tag] = Delivery(queue, consumer, self.delivered[consumer])
        self.record("reply" if consumer == "get" else f"consumer {consumer}", message)
