"""Measures the placement of blob files: space, balance, latency during a rebalance, and the cost of a scan.

The first part uploads blobs to five nodes and adds a sixth, while one client runs SET after SET on the leader.

The second part gives three nodes the same `--files` files, and makes a follower the leader. That node has never scanned,
so its allocator holds no memory from an earlier scan. The files are hard links: one node copies a multipart blob, and this
program links the files into the directories of the other two, which is much faster than replication.
"""

import contextlib
import json
import math
import os
import secrets
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from tests.harness import Cluster, Node, wait_until
from tests.harness.files import undisturbed
from tests.harness.modules import argument_parser
from tests.harness.placement import BODY_BYTES, holders, report, request, upload

MIB = 1 << 20
COPIES = 3
CLIENTS = 32
# A file gets a link on each node for each copy of the blob, and ext4 allows 65,000.
PARTS = 100
LINKS_MAX = 60_000 // COPIES
SETTLE_SECONDS_MAX = 3600
SAMPLE_SECONDS = 0.005


def wait_until_balanced(cluster: Cluster) -> None:
    def is_balanced() -> bool:
        found = report(cluster.leader())
        return bool(found["state"] == "balanced" and len(found["members"]) == len(cluster.nodes))

    wait_until(is_balanced, "the files are balanced", timeout=SETTLE_SECONDS_MAX, ignore=(OSError, AssertionError))


def in_parallel(work: Callable[[int], None], count: int) -> None:
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(work, range(count)))


@contextlib.contextmanager
def timed_sets(node: Node) -> Iterator[list[float]]:
    """Runs SET until the block ends. The list receives the latencies in seconds."""
    latencies: list[float] = []
    is_over = False

    def run() -> None:
        with node.connect() as connection:
            while not is_over:
                begun = time.perf_counter()
                reply = connection.call("SET", f"key-{len(latencies) % 1000}", "x" * 64)
                latencies.append(time.perf_counter() - begun)
                assert reply == b"OK", reply

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(run)
        try:
            yield latencies
        finally:
            is_over = True
        writer.result()


def p99_ms(latencies: list[float]) -> float:
    return 1000 * sorted(latencies)[len(latencies) * 99 // 100]


def measure_growth(blob_count: int, quiet_seconds: float, flags: str) -> None:
    with Cluster(flags, size=5, elections=True) as cluster:
        leader = cluster.leader()
        upload(leader, [])
        in_parallel(lambda number: upload(leader, [f"blob-{number}"]), blob_count)
        wait_until_balanced(cluster)
        before = holders(cluster.nodes)
        with timed_sets(leader) as quiet:
            time.sleep(quiet_seconds)

        begun = time.monotonic()
        with timed_sets(leader) as busy:
            cluster.add()
            wait_until_balanced(cluster)
        seconds = time.monotonic() - begun

        moved = sum(len(nodes - before[file]) for file, nodes in holders(cluster.nodes).items())
        share = COPIES * blob_count / len(cluster.nodes)
        stored = undisturbed(lambda: [sum(path.stat().st_size for path in node.blob_files()) for node in cluster.nodes])
        print(f"six nodes, {blob_count:,} blobs of {BODY_BYTES >> 10} KiB")
        print(f"  bytes of blob files / uploaded bytes: {sum(stored) / (blob_count * BODY_BYTES):.3f}")
        print(f"  fullest node / mean: {max(stored) / statistics.mean(stored):.3f}")
        print(f"  files moved / share of the sixth node: {moved / share:.3f} ({moved:,} / {share:,.0f})")
        print(f"  p99 of SET when quiet: {p99_ms(quiet):.2f} ms ({len(quiet):,} requests)")
        print(f"  p99 of SET during the rebalance: {p99_ms(busy):.2f} ms ({len(busy):,} requests in {seconds:.1f} s)")
        print(f"  rebalance / quiet: {p99_ms(busy) / p99_ms(quiet):.2f}")


def create_files(leader: Node, file_count: int) -> None:
    """Creates this many files, rounded up to a whole blob."""
    upload(leader, [])
    upload_id = json.loads(request(leader, "POST", "/source")[1])["upload"]
    for offset in range(PARTS):
        assert request(leader, "PUT", f"/source?upload={upload_id}&offset={offset}", b"x")[0] == 204
    assert request(leader, "POST", f"/source?upload={upload_id}")[0] == 204

    def copy(number: int) -> None:
        reply = request(leader, "PUT", f"/copy-{number}", b"", larder_copy_from="box/source")
        assert reply[0] == 204, reply

    in_parallel(copy, math.ceil(file_count / PARTS) - 1)


def link_files(source: Node, target: Node) -> None:
    for directory in (source.dir / "blobs").glob("??"):
        copy = target.dir / "blobs" / directory.name
        copy.mkdir(exist_ok=True)
        for name in os.listdir(directory):
            with contextlib.suppress(FileExistsError):
                os.link(f"{directory}/{name}", f"{copy}/{name}")


def measure_scan(file_count: int, flags: str) -> None:
    # The low rate keeps the new members from fetching the files.
    with Cluster(flags, "--move-rate 1", size=1, elections=True) as cluster:
        first, begun = cluster.nodes[0], time.monotonic()
        create_files(first, file_count)
        new = first.dir / "blobs/new"
        wait_until(lambda: not os.listdir(new), "the files are in their directories", timeout=SETTLE_SECONDS_MAX)
        assert first.stop() == 0
        # With this file, a member stores only its share, whatever the size of the cluster (docs/format.md).
        (first.dir / "blobs/PLACED").write_text(secrets.token_hex(16))
        first.start()
        for _ in range(COPIES - 1):
            link_files(first, cluster.add())
        for node in cluster.nodes[1:]:
            # The leader scans again after a restart.
            node.restart()
        wait_until_balanced(cluster)
        print(f"three nodes, {file_count:,} files, created in {time.monotonic() - begun:.0f} s")

        node = min(cluster.nodes, key=Node.last_term_led)
        idle = peak = node.rss_bytes("RssAnon")
        with ThreadPoolExecutor(1) as pool:
            transfer = pool.submit(cluster.make_leader, node)
            while node.call("ROLE")[0] != b"master" and not transfer.done():
                time.sleep(SAMPLE_SECONDS)
            seconds = 0.0
            last, deadline = time.monotonic(), time.monotonic() + SETTLE_SECONDS_MAX
            while (found := report(node))["files"] is None or found["state"] == "scanning":
                assert last < deadline, found
                time.sleep(SAMPLE_SECONDS)
                peak, now = max(peak, node.rss_bytes("RssAnon")), time.monotonic()
                # The scan begins when the new leader has heard from the members.
                seconds += now - last if found["members"] else 0
                last = now
            transfer.result()
        assert cluster.leader() is node, "another node was elected during the scan"
        print(f"  scan of {found['files']:,} files: {seconds:.2f} s")
        print(f"  leader's peak memory above idle: {(peak - idle) / MIB:.1f} MiB (idle: {idle / MIB:.1f} MiB)")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--blobs", type=int, default=2000, help="blobs for the first part; 0 skips it")
    parser.add_argument("--files", type=int, default=100_000, help="files for the second part; 0 skips it")
    parser.add_argument("--quiet-seconds", type=float, default=10, help="how long SET is measured without a rebalance")
    parser.add_argument("--flags", default="", help="further flags for every node, such as '--move-rate 10mb'")
    options = parser.parse_args()
    if options.files > PARTS * LINKS_MAX:
        parser.error(f"--files is at most {PARTS * LINKS_MAX}")
    if options.blobs:
        measure_growth(options.blobs, options.quiet_seconds, options.flags)
    if options.files:
        measure_scan(options.files, options.flags)


if __name__ == "__main__":
    main()
