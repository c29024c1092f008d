"""Measures transactions over several shards: three nodes, and a database with four shards.

It prints the median and the range of alternating rounds. It needs `redis-benchmark`.
"""

import contextlib
import statistics
import subprocess
import time
from collections import defaultdict

from tests.harness import LARDER, Cluster
from tests.harness.modules import argument_parser
from tests.harness.shards import key_in, shards_of, spread

KEY = "key:__rand_int__"
WHOLE_DB = 1


def latency_ms(cluster: Cluster, pairs: list[tuple[str, str]]) -> float:
    """Returns the median time of a MULTI that increments two keys, with one client at each node in turn."""
    times = []
    for node in cluster.nodes:
        with node.connect() as client:
            for one, other in pairs * 50:
                begun = time.perf_counter()
                assert isinstance(client.pipeline([("MULTI",), ("INCR", one), ("INCR", other), ("EXEC",)])[-1], list)
                times.append(time.perf_counter() - begun)
    return 1000 * statistics.median(times)


def load(cluster: Cluster, count: int, *args: object) -> tuple[float, float]:
    """Runs 50 clients at one node. Returns the commands per second, and the CPU µs of all nodes for each."""
    node, begun, before = cluster.nodes[0], time.perf_counter(), sum(node.cpu_seconds() for node in cluster.nodes)
    command = ["redis-benchmark", "-h", node.host, "-p", node.port, "-n", count, *args]
    subprocess.run(list(map(str, command)), check=True, capture_output=True)
    return count / (time.perf_counter() - begun), 1e6 * (
        sum(node.cpu_seconds() for node in cluster.nodes) - before
    ) / count


def main() -> None:
    """Prints a table."""
    parser = argument_parser(__doc__)
    parser.add_argument("old", nargs="?", help="another build, to compare the CPU time of MGET and MSET with")
    parser.add_argument("--rounds", type=int, default=5)
    options, figures = parser.parse_args(), defaultdict(list)
    with contextlib.ExitStack() as stack:
        clusters = [
            stack.enter_context(Cluster("--segment-bytes 64mb", program=path, elections=True))
            for path in filter(None, (LARDER, options.old))
        ]
        for cluster in clusters:
            spread(cluster, 0, 4)
            load(cluster, 50_000, "-r", 10_000, "-P", 50, "SET", KEY, "v" * 100)
        new = clusters[0]
        keys = [key_in(shard) for shard in shards_of(new.nodes[0], 0)]
        for _ in range(options.rounds):
            within = latency_ms(new, [(key, f"{{{key}}}2") for key in keys])
            across = latency_ms(new, list(zip(keys, keys[1:] + keys[:1], strict=True)))
            reads = [load(cluster, 20_000, "-r", 10_000, "MGET", *[KEY] * 10)[1] for cluster in clusters]
            hundred = [word for _ in range(100) for word in (KEY, "v")]
            writes = [load(cluster, 2000, "-c", 20, "-r", 1_000_000, "MSET", *hundred)[1] for cluster in clusters]
            if options.old:
                figures["CPU time of MGET of 10 keys ÷ the earlier release"].append(reads[0] / reads[1])
                figures["CPU time of MSET of 100 keys ÷ the earlier release"].append(writes[0] / writes[1])
            for name, figure in {
                "ms of a transaction in one slot": within,
                "latency over two shards ÷ in one slot": across / within,
                "CPU µs of MGET of 10 keys": reads[0],
                "CPU µs of MSET of 100 keys": writes[0],
                "MSETs per second, 2 of 10,000 keys": load(
                    new, 5000, "-r", 10_000, "MSET", KEY, "v" * 100, KEY, "v" * 100
                )[0],
                "MSETs per second, 2 of 10 keys": load(new, 1500, "-r", 10, "MSET", KEY, 1, KEY, 1)[0],
                "the same in a whole database": load(
                    new, 20_000, "-r", 10, "--dbnum", WHOLE_DB, "MSET", KEY, 1, KEY, 1
                )[0],
            }.items():
                figures[name].append(figure)
    for name, found in figures.items():
        print(f"| {name} | {statistics.median(found):.2f} ({min(found):.2f}..{max(found):.2f}) |")


if __name__ == "__main__":
    main()
