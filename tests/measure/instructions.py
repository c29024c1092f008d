"""The instructions that the workers of some servers need for pipelined commands and for S3 requests, counted by callgrind.

A server has one worker, and 10,000 keys with values of 64 bytes. An object has 4 KiB. The work of its other threads depends on the time, and is left out.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.harness.modules import argument_parser
from tests.harness.s3_server import S3Server

KEYS = [f"key:{number:012}" for number in range(10_000)]
VALUE = "v" * 64
LOADS: dict[str, list[tuple[str, ...]]] = {
    "SET": [("SET", key, VALUE) for key in KEYS],
    "GET": [("GET", key) for key in KEYS],
    "HSET": [("HSET", f"h{key}", "user", "1234", "seen", "1700000000", "data", VALUE) for key in KEYS],
    "MGET of 10": [("MGET", *KEYS[start : start + 10]) for start in range(0, len(KEYS), 10)],
}
S3_LOADS = ("S3 PUT", "S3 GET")
OBJECT_COUNT = 300
BATCH_COUNT = 100
ROUND_COUNT = 5


class Counted(S3Server):
    """A server under callgrind, which writes its counts into `counts_dir`."""

    counts_dir: Path

    def command(self) -> list[str]:
        options = ["--tool=callgrind", "--separate-threads=yes", f"--callgrind-out-file={self.counts_dir}/counts"]
        return ["valgrind", *options, *super().command()]

    def take_count(self) -> int:
        """Returns the instructions of the worker since the last call. It can have continued on another thread."""
        subprocess.run(["callgrind_control", "--dump", str(self.pid)], check=True, capture_output=True)
        counts: list[int] = []
        for path in self.counts_dir.glob("counts.*"):
            if re.search("RequestParser|api_s3", profile := path.read_text()):
                counts += map(int, re.findall(r"^totals: (\d+)", profile, re.MULTILINE))
            path.unlink()
        assert counts, "the program has no symbols"
        return sum(counts)


def count_round(server: Counted, load: str) -> float:
    """Returns the instructions for one command or request."""
    if load in S3_LOADS:
        s3 = server.client()
        for key in KEYS[:OBJECT_COUNT]:
            if load == "S3 PUT":
                s3.put_object(Bucket="counted", Key=key, Body=bytes(4096))
            else:
                s3.get_object(Bucket="counted", Key=key)["Body"].read()
        return server.take_count() / OBJECT_COUNT
    with server.connect() as client:
        for start in range(0, len(LOADS[load]), BATCH_COUNT):
            client.pipeline(LOADS[load][start : start + BATCH_COUNT])
    return server.take_count() / len(LOADS[load])


def main() -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("programs", nargs="+", type=Path, help="builds of larder")
    parser.add_argument("--leader", action="store_true", help="make each server the only member of a cluster")
    options = parser.parse_args()
    ports = ["cluster"] if options.leader else []
    loads = [*LOADS, *S3_LOADS]
    print(f"| program | {' | '.join(loads)} |\n|---|{'---:|' * len(loads)}")
    for program in options.programs:
        with (
            tempfile.TemporaryDirectory() as path,
            Counted("--io-threads 1", sync="os", program=program, ports=ports) as server,
        ):
            server.counts_dir = Path(path)
            server.start()
            server.client().create_bucket(Bucket="counted")
            count_round(server, "SET")
            # Timers add to some rounds.
            counts = [min(count_round(server, load) for _ in range(ROUND_COUNT)) for load in loads]
        print(f"| {program} |", *(f"{count:,.0f} |" for count in counts), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
