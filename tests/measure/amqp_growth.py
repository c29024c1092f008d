"""How the cost of AMQP grows with the number of bindings, consumers and queues.

Times are the server's CPU time for one message, as the median of several rounds. Each case starts a new server.
"""

import contextlib
import statistics
import struct
from collections.abc import Callable, Iterator

from tests.harness.amqp import DELIVER, QOS, QOS_OK, Wire, long, message, method, short
from tests.harness.broker import Broker
from tests.harness.files import contents, of_threads
from tests.harness.modules import argument_parser

BIND, ACK = (50, 20), (60, 80)
PUBLISHES, DELIVERIES, FANOUT_QUEUES = 4000, 600, 300
MIB = 1 << 20


@contextlib.contextmanager
def connected() -> Iterator[tuple[Broker, Wire]]:
    """Starts a server, and connects to it."""
    with Broker() as broker:
        broker.start()
        with contextlib.closing(Wire(broker.amqp_port)) as wire:
            yield broker, wire


def bind(queue: str, exchange: str, key: str) -> bytes:
    """Returns a queue.bind that gets no reply."""
    return method(1, BIND, bytes(2) + short(queue) + short(exchange) + short(key) + b"\1" + long(b""))


def synchronize(wire: Wire) -> None:
    """Waits until the server has handled everything that was sent."""
    wire.declare("synchronize")


def cpu_us(broker: Broker) -> float:
    """Returns the server's CPU time. Unlike /proc/PID/stat, schedstat is not rounded to clock ticks."""
    return sum(int(line.split()[0]) for line in of_threads(broker.pid, "schedstat")) / 1e3


def median_us(broker: Broker, wire: Wire, work: Callable[[], object], count: int, rounds: int) -> float:
    """Returns the CPU time for each of the `count` messages of `work`."""
    times = []
    for _ in range(rounds):
        synchronize(wire)
        before = cpu_us(broker)
        work()
        synchronize(wire)
        times.append((cpu_us(broker) - before) / count)
    return statistics.median(times)


def topic_publish_us(bindings: int, rounds: int) -> float:
    """Publishes to a topic exchange. One binding matches, and no routing key is repeated."""
    with connected() as (broker, wire):
        wire.declare("events")
        wire.socket.sendall(b"".join(bind("events", "amq.topic", f"user.{number}.*") for number in range(bindings)))
        messages = [message(f"user.{n % bindings}.event{n}", b"x", "amq.topic") for n in range(PUBLISHES * rounds)]
        batches = [b"".join(messages[at : at + PUBLISHES]) for at in range(0, len(messages), PUBLISHES)]
        result = median_us(broker, wire, lambda: wire.socket.sendall(batches.pop()), PUBLISHES, rounds)
        assert broker.length("events") == len(messages)
        return result


def delivery_us(consumers: int, rounds: int, *, one_queue: bool = False, global_prefetch: bool = False) -> float:
    """Publishes, delivers and acknowledges one message at a time. All consumers are on one channel."""
    queues = ["queue" if one_queue else f"queue{number}" for number in range(consumers)]
    with connected() as (broker, wire), contextlib.closing(Wire(broker.amqp_port)) as publisher:
        if global_prefetch:
            wire.call(QOS, struct.pack(">IHB", 0, 1, 1), QOS_OK)
        for queue in queues:
            wire.declare(queue)
            wire.consume(queue, prefetch=10)

        def deliver() -> None:
            for number in range(DELIVERIES):
                publisher.socket.sendall(message(queues[number * 7 % consumers], b"x"))
                arguments = wire.wait(DELIVER)
                # The delivery tag follows the consumer tag.
                tag = arguments[1 + arguments[0] :][:8]
                wire.socket.sendall(method(1, ACK, tag + b"\0"))

        return median_us(broker, wire, deliver, DELIVERIES, rounds)


def stored_bytes(broker: Broker) -> tuple[int, int, int]:
    """Returns the bytes of the data in memory, of the process, and of the journal without its preallocated zeros."""
    journal = sum(len(segment.rstrip(b"\0")) for segment in contents(broker.dir, "journal/*.seg").values())
    return int(broker.info("memory")["used_memory_dataset"]), broker.rss_bytes("RssAnon"), journal


def fanout(body_bytes: int) -> str:
    """Publishes one message to many queues. Returns by how much memory and the journal grow."""
    queues = [f"queue{number}" for number in range(FANOUT_QUEUES)]
    with connected() as (broker, wire):
        for queue in queues:
            wire.declare(queue)
            wire.socket.sendall(bind(queue, "amq.fanout", ""))
        synchronize(wire)
        before = stored_bytes(broker)
        try:
            wire.socket.sendall(message("", b"x" * body_bytes, "amq.fanout"))
            synchronize(wire)
        except OSError:
            return "refused"
        assert all(broker.length(queue) == 1 for queue in queues)
        data, process, journal = ((new - old) / MIB for old, new in zip(before, stored_bytes(broker), strict=True))
        return f"data {data:.1f} MiB, process {process:.1f} MiB, journal {journal:.1f} MiB"


def print_growth(work: str, small_us: float, large_us: float) -> None:
    print(f"| {work} | {small_us:.1f} → {large_us:.1f} µs, {large_us / small_us:.2f} times |")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds for each time (default: %(default)s)")
    rounds = parser.parse_args().rounds
    print("| work | result |\n|---|---|")
    print_growth("topic publish, 1,000 → 10,000 bindings", *(topic_publish_us(n, rounds) for n in (1000, 10_000)))
    cases = {"a queue each": {}, "one queue": {"one_queue": True}, "channel-wide prefetch": {"global_prefetch": True}}
    for name, options in cases.items():
        times = (delivery_us(consumers, rounds, **options) for consumers in (100, 1000))
        print_growth(f"delivery, 100 → 1,000 consumers on a channel, {name}", *times)
    for size in (1, 4):
        print(f"| {size} MiB to {FANOUT_QUEUES} queues | {fanout(size * MIB)} |")


if __name__ == "__main__":
    main()
