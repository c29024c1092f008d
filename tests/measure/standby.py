"""Measures a standby: its lag and cost, what a short `archive-interval` costs the primary, and the time of a promotion.

The primary is a cluster of three nodes, which archives into the bucket of another Larder. `valkey-benchmark` 9 sends the writes.
"""

import contextlib
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.harness import Background, Cluster, Server, wait_until
from tests.harness.modules import argument_parser
from tests.harness.s3_proxy import S3Proxy
from tests.harness.s3_server import KEY, SECRET, S3Server
from tests.operations.recovery import wait_until_archived
from tests.operations.sites import archiving, catch_up, new_standby, promote

WRITES_PER_SECOND = 5_000
SAMPLE_SECONDS = 0.05
MAXMEMORY_MB = 256
CHUNK_COUNT = 100_000


def write(server: Server, flags: str) -> None:
    command = f"valkey-benchmark -q -p {server.port} {flags} -- SET key:__rand_int__ __data__"
    subprocess.run(command.split(), check=True, capture_output=True)


def write_steadily(server: Server, seconds: int) -> None:
    write(server, f"-c 20 -r 100000 -d 256 --rps {WRITES_PER_SECOND} -n {WRITES_PER_SECOND * seconds}")


@contextlib.contextmanager
def bucket() -> Iterator[tuple[S3Proxy, dict[str, str]]]:
    with S3Server() as vault:
        vault.start()
        vault.client().create_bucket(Bucket="vault")
        with S3Proxy(vault.s3_port) as proxy:
            yield proxy, {"AWS_ENDPOINT_URL": proxy.url, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}


def measure_following(seconds: int) -> None:
    with bucket() as (proxy, env), Cluster("--archive-interval 1 --archive s3://vault", env=env) as cluster:
        leader, follower = cluster.leader(), cluster.follower()
        cpu_seconds, request_counts = dict.fromkeys((1, 60), 0.0), dict.fromkeys((1, 60), 0)
        wait_until_archived(leader)
        for interval in (1, 60, 60, 1):
            for node in cluster.nodes:
                assert node.call("CONFIG", "SET", "archive-interval", interval) == b"OK"
            before, sent = sum(node.cpu_seconds() for node in cluster.nodes), len(proxy.requests)
            write_steadily(leader, seconds // 2)
            cpu_seconds[interval] += sum(node.cpu_seconds() for node in cluster.nodes) - before
            request_counts[interval] += len(proxy.requests) - sent
        print(
            f"CPU time of the primary with an interval of 1 s ÷ without a round: {cpu_seconds[1] / cpu_seconds[60]:.2f}"
        )
        print(f"requests of its three nodes per second: {request_counts[1] / seconds:.1f}", flush=True)
        with new_standby("s3://vault", of_cluster=True, env=env) as standby:
            standby.start()
            catch_up(standby, leader)
            standby_before, follower_before, sent = standby.cpu_seconds(), follower.cpu_seconds(), len(proxy.requests)
            writing, lags = Background(write_steadily, leader, seconds), []
            while not writing.done():
                lags.append(int(standby.info("replication")["standby_lag_ms"]) / 1000)
                time.sleep(SAMPLE_SECONDS)
            ratio = (standby.cpu_seconds() - standby_before) / (follower.cpu_seconds() - follower_before)
            print(f"requests per second with a standby: {(len(proxy.requests) - sent) / seconds:.1f}")
            print(f"lag: {statistics.median(lags):.2f} s at p50, {statistics.quantiles(lags, n=100)[-1]:.2f} s at p99")
            print(f"CPU time of the standby ÷ a follower's: {ratio:.2f}", flush=True)


def measure_promotion(megabytes: int) -> None:
    limit = f"--maxmemory {MAXMEMORY_MB}mb"
    with tempfile.TemporaryDirectory() as place, Cluster(*archiving(place), limit, size=2) as cluster:
        leader, follower = cluster.leader(), cluster.follower()
        with new_standby(place, limit, of_cluster=True) as standby:
            standby.start()
            write(leader, f"-P 16 --sequential -d 1000 -r {megabytes * 1000} -n {megabytes * 1000}")
            catch_up(standby, leader)
            peaks = [server.rss_bytes("VmHWM") >> 20 for server in (standby, follower)]
            for node in cluster.nodes:
                node.kill()
            begun = time.monotonic()
            promote(standby)
            assert standby.call("SET", "key", "value") == b"OK"
            print(
                f"{megabytes} MB: the first write {time.monotonic() - begun:.2f} s after `larder promote` has begun;",
                end=" ",
            )
            print(f"peak memory {peaks[0]} MiB, and {peaks[1]} MiB on a follower", flush=True)


def measure_long_archive(seconds: int) -> None:
    """The chunks before the first backup are never read, so empty files stand in for them."""
    with tempfile.TemporaryDirectory() as place, Server(*archiving(place)) as primary, new_standby(place) as standby:
        primary.start()
        standby.start()
        chain = wait_until(lambda: next(Path(place).glob("log/*Z/TIP"), None)).parent
        for count in (0, CHUNK_COUNT):
            for start in range(count):
                (chain / f"{start:016x}.log").touch()
            for server in (primary, standby):
                server.restart()
            # Each start lists the chain once.
            write(primary, "-c 1 --rps 10 -n 40")
            catch_up(standby, primary)
            before = [server.cpu_seconds() for server in (primary, standby)]
            write(primary, f"-c 1 --rps 10 -n {10 * seconds}")
            used = [
                (server.cpu_seconds() - was) / seconds * 1000
                for server, was in zip((primary, standby), before, strict=True)
            ]
            print(
                f"{count} earlier chunks: {used[0]:.1f} ms of CPU time per second on the primary, {used[1]:.1f} on the standby"
            )


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--seconds", type=int, default=40, help="of each load")
    seconds = parser.parse_args().seconds
    measure_following(seconds)
    for megabytes in (100, 1000):
        measure_promotion(megabytes)
    measure_long_archive(seconds // 4)


if __name__ == "__main__":
    main()
