"""What `amqp-sync-confirms` costs on a single node with `--sync everysec`.

Each connection publishes persistent messages of 256 bytes to a durable queue, and waits for their confirms after each batch. The
two values of the setting alternate on one server. Prints the medians of the rounds, with their ranges.
"""

import statistics
import struct
import time

from tests.harness import Server
from tests.harness.amqp import Wire, message
from tests.harness.modules import argument_parser

CONFIRM_SELECT, CONFIRM_SELECT_OK, ACK = (85, 10), (85, 11), (60, 80)
# Connections, and messages in flight on each.
LOADS = ((1, 1), (1, 100), (32, 1))


def messages_per_s(server: Server, connections: int, in_flight: int, seconds: float) -> float:
    """Runs one round."""
    wires = [Wire(server.amqp_port) for _ in range(connections)]
    for wire in wires:
        wire.declare("q")
        wire.call(CONFIRM_SELECT, bytes(1), CONFIRM_SELECT_OK)
    batch, sent, begun = message("q", bytes(256)) * in_flight, 0, time.monotonic()
    while time.monotonic() - begun < seconds:
        sent += in_flight
        for wire in wires:
            wire.socket.sendall(batch)
        for wire in wires:
            while struct.unpack_from(">Q", wire.wait(ACK))[0] < sent:
                pass
    rate = sent * connections / (time.monotonic() - begun)
    for wire in wires:
        wire.close()
    server.call("QPURGE", "q")
    return rate


def main() -> None:
    """Prints a table in Markdown."""
    options = argument_parser(__doc__)
    options.add_argument("--rounds", type=int, default=5)
    options.add_argument("--seconds", type=float, default=1.0, help="of each round")
    chosen = options.parse_args()
    print("| connections | in flight | messages/s with `yes` | with `no` |\n|---|---|---|---|")
    with Server(amqp=True) as server:
        server.start()
        for connections, in_flight in LOADS:
            rates: dict[str, list[float]] = {"yes": [], "no": []}
            for value in [*rates] * chosen.rounds:
                server.call("CONFIG", "SET", "amqp-sync-confirms", value)
                rates[value].append(messages_per_s(server, connections, in_flight, chosen.seconds))
            cells = (f"{statistics.median(one):.0f} ({min(one):.0f}..{max(one):.0f})" for one in rates.values())
            print(f"| {connections} | {in_flight} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
