"""What versioning costs.

Without arguments: the time of S3 requests for a name with 100,000 versions of 1 KiB, compared with one that has ten, under a `maxmemory`
that is far smaller than the versions. Requests to the two alternate, and the medians are compared.

With builds of larder: the instructions of requests to a bucket without versioning, counted by callgrind. S3 requests are unsigned,
because a signature would hide a difference.
"""

import contextlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.harness import Connection, Http, Refused, Server
from tests.harness.buckets import configure
from tests.harness.confined import peak_bytes
from tests.harness.modules import argument_parser
from tests.harness.versions import ENABLED
from tests.measure.instructions import Counted

BODY = b"x" * 1024
COUNTS = {"few": 10, "many": 100_000}
BATCH_COUNT = 1000
SAMPLE_COUNT = 2000
NAMES = [f"2026/{number:08}.jpg" for number in range(500)]
ROUND_COUNT = 3


def fill(client: Connection, bucket: str, count: int) -> str:
    """Stores versions of the name `a`, and returns the ID of one in the middle."""
    middle = b""
    for start in range(0, count, BATCH_COUNT):
        replies = client.pipeline([("BLOB", "PUT", bucket, "a", BODY)] * min(BATCH_COUNT, count - start))
        assert not any(isinstance(reply, Refused) for reply in replies), replies[-1]
        if start <= count // 2:
            middle = client.call("BLOB", "VERSIONS", bucket, "", "COUNT", 5)[0][-1][4]
    return middle.decode()


def time_request(http: Http, method: str, path: str) -> float:
    """Returns the seconds of a request. A version that it adds is destroyed afterwards."""
    begun = time.perf_counter()
    reply = http.request(method, path, BODY if method == "PUT" else None)
    seconds = time.perf_counter() - begun
    assert reply.status == 200, reply
    if method == "PUT":
        assert http.request("DELETE", f"{path}?versionId={reply.headers['x-amz-version-id']}").status == 204
    return seconds


def compare_depths() -> None:
    requests = {
        "PutObject": ("PUT", "/{bucket}/a"),
        "GetObject": ("GET", "/{bucket}/a"),
        "GetObject, a version in the middle": ("GET", "/{bucket}/a?versionId={middle}"),
        "ListObjectsV2": ("GET", "/{bucket}?list-type=2"),
        "ListObjectVersions, the first 5": ("GET", "/{bucket}?versions&max-keys=5"),
        "the same, from the middle": ("GET", "/{bucket}?versions&max-keys=5&key-marker=a&version-id-marker={middle}"),
    }
    with Server("--maxmemory 16mb", sync="os", s3=True) as server:
        server.start()
        middles = {}
        for bucket, count in COUNTS.items():
            server.call("BLOB", "CREATE", bucket)
            configure(server, bucket, "VERSIONING", ENABLED)
            with server.connect() as client:
                middles[bucket] = fill(client, bucket, count)
        print("| request | 10 versions, µs | 100,000 versions, µs | ratio |\n|---|---:|---:|---:|")
        with contextlib.closing(Http(server.s3_port)) as http:
            for name, (method, path) in requests.items():
                paths = [path.format(bucket=bucket, middle=middle) for bucket, middle in middles.items()]
                samples = [[time_request(http, method, one) for one in paths] for _ in range(SAMPLE_COUNT)]
                few, many = (statistics.median(column) * 1e6 for column in zip(*samples, strict=True))
                print(f"| {name} | {few:.0f} | {many:.0f} | {many / few:.2f} |", flush=True)
        used_bytes = int(server.info("memory")["used_memory"])
        print(f"used_memory: {used_bytes / 2**20:.0f} MiB; peak of the process: {peak_bytes(server) / 2**20:.0f} MiB")


def count_instructions(program: Path) -> dict[str, float]:
    """Returns the instructions of one request of each kind."""
    with (
        tempfile.TemporaryDirectory() as path,
        Counted("--io-threads 1", sync="os", program=program, s3=True) as server,
    ):
        server.counts_dir = Path(path)
        server.start()
        server.call("BLOB", "CREATE", "box")
        with server.connect() as client, contextlib.closing(Http(server.s3_port)) as http:
            loads: dict[str, Callable[[str], bool]] = {
                "PutObject": lambda name: http.request("PUT", f"/box/{name}", BODY).status == 200,
                "GetObject": lambda name: http.request("GET", f"/box/{name}").status == 200,
                "ListObjectsV2": lambda name: (
                    http.request("GET", f"/box?list-type=2&max-keys=20&start-after={name}").status == 200
                ),
                "BLOB PUT": lambda name: not isinstance(client.call("BLOB", "PUT", "box", name, BODY), Refused),
                "BLOB GET": lambda name: bool(client.call("BLOB", "GET", "box", name) == BODY),
            }

            def count_round(load: Callable[[str], bool]) -> float:
                assert all(map(load, NAMES))
                # The worker is recognized by its parser of RESP.
                client.call("PING")
                return server.take_count() / len(NAMES)

            # Timers add to some rounds, and so does the start.
            return {name: min(count_round(load) for _ in range(ROUND_COUNT)) for name, load in loads.items()}


def main() -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("programs", nargs="*", type=Path, help="builds of larder; each is compared with the first")
    counts = [count_instructions(program) for program in parser.parse_args().programs]
    if not counts:
        compare_depths()
    for name in counts[0] if counts else ():
        print(f"| {name} |", *(f"{one[name]:,.0f} ({one[name] / counts[0][name]:.3f}) |" for one in counts))
    return 0


if __name__ == "__main__":
    sys.exit(main())
