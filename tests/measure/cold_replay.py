"""Compares the time of a restart after a kill with that of an earlier build, if the journal overwrites cold keys.

The earlier build writes the directory, and both builds start on copies of it, in turns. The figures are medians, without the time of
a start that replays nothing.
"""

import os
import shutil
import statistics
from pathlib import Path

from tests.harness.modules import argument_parser
from tests.harness.paths import LARDER
from tests.harness.server import Server
from tests.measure.commands import SET, Workload, fill, send

FLAGS = "--maxmemory 256mb"
WORKLOAD = Workload(SET, SET, key_count=8_000_000, request_count=200_000)


def restart_seconds(program: Path, source: Path, is_cached: bool) -> tuple[float, float]:
    """Returns the CPU time and the elapsed time until the first reply."""
    with Server(FLAGS, program=program) as server:
        shutil.copytree(source, server.dir, dirs_exist_ok=True)
        os.sync()
        for path in [] if is_cached else filter(Path.is_file, server.dir.rglob("*")):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        elapsed = server.start()
        return server.cpu_seconds(), elapsed


def replay_seconds(program: Path, clean: Path, killed: Path, is_cached: bool) -> list[float]:
    without, whole = (restart_seconds(program, source, is_cached) for source in (clean, killed))
    return [long - short for long, short in zip(whole, without, strict=True)]


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("baseline", type=Path, help="the earlier build of larder")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with Server(FLAGS, program=options.baseline) as writer:
        writer.start()
        fill(writer, WORKLOAD)
        writer.stop()
        clean = shutil.copytree(writer.dir, writer.home / "clean")
        writer.start()
        send(writer, WORKLOAD, SET, f"-P 16 -n {WORKLOAD.request_count}")
        writer.kill()
        print("| files | time | baseline, s | this build, s | ratio |\n|---|---|---:|---:|---:|")
        for place, is_cached in [("on disk", False), ("in the page cache", True)]:
            builds = [options.baseline, LARDER] * options.rounds
            runs = [replay_seconds(program, clean, writer.dir, is_cached) for program in builds]
            for index, name in enumerate(["CPU", "elapsed"]):
                old, new = (statistics.median(run[index] for run in runs[first::2]) for first in (0, 1))
                print(f"| {place} | {name} | {old:.2f} | {new:.2f} | {new / old:.2f} |", flush=True)


if __name__ == "__main__":
    main()
