"""What many AMQP connections and a slow consumer cost, compared with RabbitMQ.

Each connection has a queue and a consumer, as workers with `rpc://` results have. Then single messages go to some of them, first
while everybody reads, then while one client has a long queue and reads nothing.

`larder-bench queues` measures messages per second and CPU per message.
"""

import resource
import statistics
import sys
import time

from tests.harness import Server, free_port
from tests.harness.amqp import DELIVER, Wire, message
from tests.harness.modules import argument_parser
from tests.harness.rabbitmq import Processes, RabbitMq

PROBES, IDLE_S = 500, 10


class Larder:
    """The server under test."""

    def __init__(self, connections: int):
        """Starts it."""
        self.port = free_port()
        flags = f"--amqp-port {self.port} --maxclients {connections + 100}"
        self.server = Server(flags, sync="always")
        self.server.start()
        self.processes = Processes(self.server.pid)

    def stop(self):
        """Ends it and removes its files."""
        self.server.close()


def probe(publisher: Wire, wires: list[Wire]) -> str:
    """Times from a message to its consumer."""
    times_ms = []
    for number in range(PROBES):
        index = number * 7919 % len(wires)
        begun = time.perf_counter()
        publisher.socket.sendall(message(f"own{index}", b"x"))
        wires[index].wait(DELIVER)
        times_ms.append((time.perf_counter() - begun) * 1000)
        # Its header and its body.
        wires[index].frame(), wires[index].frame()
    cuts = statistics.quantiles(times_ms, n=100)
    return f"{cuts[49]:.2f} ms, p99 {cuts[98]:.2f} ms"


def measure(name: str, server: Larder | RabbitMq, count: int):
    """Prints what one server does."""
    processes, wires = server.processes, []
    memory_mib, cpu_s, begun = processes.memory_mib(), processes.cpu_s(), time.monotonic()
    for index in range(count):
        wire = Wire(server.port)
        wire.declare(f"own{index}")
        wire.consume(f"own{index}")
        wires.append(wire)
    each_kib = (processes.memory_mib() - memory_mib) * 1024 / count
    each_ms = (processes.cpu_s() - cpu_s) * 1000 / count
    print(f"{name}: {count} connections in {time.monotonic() - begun:.1f} s", flush=True)
    print(f"  each takes {each_kib:.0f} KiB of memory, and {each_ms:.2f} ms of CPU time to open", flush=True)
    cpu_s = processes.cpu_s()
    time.sleep(IDLE_S)
    print(f"  idle, they take {(processes.cpu_s() - cpu_s) / IDLE_S * 100:.1f} % of a core", flush=True)
    publisher = Wire(server.port)
    print(f"  a message arrives after {probe(publisher, wires)}", flush=True)
    slow = Wire(server.port)
    slow.declare("long")
    for _ in range(2000):
        publisher.socket.sendall(message("long", bytes(100_000)))
    slow.consume("long")
    print(f"  beside a client that does not read, after {probe(publisher, wires)}", flush=True)
    for wire in (*wires, publisher, slow):
        wire.close()


def main() -> int:
    """Measures both servers."""
    options = argument_parser(__doc__)
    options.add_argument("--connections", type=int, default=10_000)
    options.add_argument("--rabbitmq", action="store_true", help="also measure Debian's rabbitmq-server")
    chosen = options.parse_args()
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    servers = {"Larder": lambda: Larder(chosen.connections)}
    if chosen.rabbitmq:
        servers["RabbitMQ"] = RabbitMq
    for name, start in servers.items():
        server = start()
        try:
            measure(name, server, chosen.connections)
        finally:
            server.stop()
    return 0


if __name__ == "__main__":
    sys.exit(main())
