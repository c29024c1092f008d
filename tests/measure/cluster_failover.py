"""How long clients cannot write when a node of three fails.

Loads keys, then lets each fault happen in turn while a client writes through every node, one write after the other. Said is
the longest time between two acknowledged writes of anybody: what an application sees that goes to another node when one
does not answer.

`--keys 10000000` needs about 2 GB of memory for each node.
"""

import itertools
import random
import sys
import time

from tests.crash import cluster_rounds
from tests.harness import Background, Cluster, Connection, Node, Refused
from tests.harness.modules import argument_parser
from tests.harness.network import enter_namespace

BATCH_COUNT = 10_000
# Each key has 16 bytes and a value of 64. A script writes them, so that the client is not what takes the time.
WRITE_BATCH = """
local value = string.rep('v', 64)
for number = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    redis.call('SET', string.format('key:%012d', number), value)
end
"""
FAULTS = (
    "kill_leader",
    "restart_leader",
    "cut_leader",
    "pause_leader",
    "cut_power_leader",
    "fill_leader",
    "freeze_leader",
)
FAULT_S_MAX = 30
TRY_S = 0.5


class Writer:
    """Writes through one node, and notes when it was answered."""

    def __init__(self, node: Node):
        """Begins at once."""
        self.node, self.answered, self.is_over = node, [time.monotonic()], False
        self.refusals = set()
        self.thread = Background(self._run)

    def _run(self):
        while not self.is_over:
            try:
                connection = Connection(self.node.port, self.node.host, TRY_S)
                while not self.is_over:
                    reply = connection.call("SET", f"writer-{self.node.number}", len(self.answered))
                    if isinstance(reply, Refused):
                        self.refusals.add(str(reply))
                        time.sleep(0.01)
                    else:
                        self.answered.append(time.monotonic())
                    time.sleep(0.002)
                connection.close()
            except OSError:
                time.sleep(0.01)

    def stop(self) -> list[float]:
        """Ends it. Returns the times."""
        self.is_over = True
        self.thread.result()
        return self.answered


def load(nodes: Cluster, count: int):
    """Writes that many keys through the leader."""
    connection = nodes.leader().connect()
    for first in range(0, count, BATCH_COUNT):
        reply = connection.call("EVAL", WRITE_BATCH, 0, first, min(first + BATCH_COUNT, count) - 1)
        assert not isinstance(reply, Refused), reply
    assert connection.call("DBSIZE") == count
    connection.close()


def pause_of(nodes: Cluster, name: str) -> str:
    """What the fault of this name costs."""
    nodes.wait_until_serving()
    time.sleep(1)
    writers = [Writer(node) for node in nodes.nodes]
    time.sleep(1)
    begun, led = time.monotonic(), nodes.last_leader()
    getattr(cluster_rounds, name)(nodes, random.Random(0))
    # Writes go on when one was acknowledged that was sent a second after the fault, or another node leads.
    deadline = time.monotonic() + FAULT_S_MAX
    while time.monotonic() < deadline and nodes.last_leader() is led:
        time.sleep(0.05)
    time.sleep(2)
    is_led_anew, ended = nodes.last_leader() is not led, time.monotonic()
    times = sorted(at for writer in writers for at in writer.stop())
    times = [at for at in times if begun - 0.5 < at] + [ended]
    longest = max(later - earlier for earlier, later in itertools.pairwise(times))
    refusals = {text for writer in writers for text in writer.refusals}
    nodes.heal()
    return f"{longest:5.2f} s without a write{'' if is_led_anew else '; the same node leads'} {refusals or ''}"


def main() -> int:
    """The exit status."""
    options = argument_parser(__doc__)
    options.add_argument("--keys", type=int, default=1_000_000)
    options.add_argument("--faults", default=",".join(FAULTS))
    options = options.parse_args()
    enter_namespace()
    with Cluster(disk_bytes=(256 << 20) + options.keys * 400, elections=True) as nodes:
        begun = time.monotonic()
        load(nodes, options.keys)
        print(f"{options.keys} keys loaded in {time.monotonic() - begun:.0f} s", flush=True)
        for name in options.faults.split(","):
            print(f"{name:18} {pause_of(nodes, name)}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
