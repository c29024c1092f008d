"""Compares the CPU time of SET on Larder and on Valkey, each with its default persistence and one Valkey replica."""

import contextlib
import statistics
import subprocess

from tests.harness import Server
from tests.harness.modules import argument_parser
from tests.harness.primary import Primary
from tests.harness.server import RedisServer
from tests.replica.redis_replicas import await_replica

LOADS = {"not pipelined": (1, 100_000), "pipelines of 16": (16, 1_000_000)}


def cpu_us(server: Server, replica: Server, pipeline: int, count: int) -> float:
    before = server.cpu_seconds()
    command = f"valkey-benchmark -q -p {server.port} -P {pipeline} -n {count} -r 100000 -d 64 -t set"
    subprocess.run(command.split(), check=True, capture_output=True)
    await_replica(replica, server)
    return (server.cpu_seconds() - before) / count * 1e6


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    round_count = parser.parse_args().rounds
    with contextlib.ExitStack() as stack:
        pairs = []
        for server in (RedisServer("--auto-aof-rewrite-percentage 0", program="valkey-server"), Server()):
            stack.enter_context(server).start()
            replica = stack.enter_context(Primary("--replicaof", server.host, server.port, program="valkey-server"))
            replica.start()
            await_replica(replica, server)
            pairs.append((server, replica))
        for name, load in LOADS.items():
            rounds = [[cpu_us(*pair, *load) for pair in pairs] for _ in range(round_count)]
            valkey, larder = map(statistics.mean, zip(*rounds, strict=True))
            ratios = [ours / theirs for theirs, ours in rounds]
            print(
                f"| {name} | {valkey:.2f} | {larder:.2f} | {larder / valkey:.2f} ({min(ratios):.2f}..{max(ratios):.2f}) |"
            )


if __name__ == "__main__":
    main()
