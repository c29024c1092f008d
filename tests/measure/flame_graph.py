"""Draws a flame graph of the server under a workload of `tests.measure.commands`.

It needs `valkey-benchmark` 9, `perf`, and `flamegraph` (`cargo install flamegraph`). The kernel's frames appear only if perf may
sample the kernel: run it as root, or set `kernel.perf_event_paranoid` to 1 and `kernel.kptr_restrict` to 0.
"""

import os
import shutil
import subprocess
import time
from pathlib import Path

from tests.harness.modules import argument_parser
from tests.harness.paths import LARDER
from tests.harness.server import Server
from tests.measure.commands import LOAD_CORE, PAGE, WORKLOADS, Workload, load, output_of, start

# A release build has no frame pointers, so perf copies the stack. Virtual machines often lack the event `cycles`.
RECORD = "perf record --no-buildid --event cpu-clock --freq 499 --call-graph dwarf,32768"
# `--min-width` is in percent. It keeps the file small.
DRAW = "flamegraph --no-inline --deterministic --min-width 0.5"


class Profiled(Server):
    """A server that perf starts, and samples on request. `perf record --pid` fails if a thread exits while it attaches."""

    def command(self) -> list[str]:
        files = [f"--control=fifo:{self.home}/control", f"--output={self.home}/perf.data"]
        return [*RECORD.split(), "--delay=-1", *files, "--", *super().command()]


def record(server: Profiled, workload: Workload, seconds: float) -> None:
    os.mkfifo(server.home / "control")
    try:
        start(server, workload)
        # This moves only perf. The server is its child.
        os.sched_setaffinity(server.pid, {LOAD_CORE})
        (server.home / "control").write_text("enable\n")
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            load(server, workload)
        (server.home / "control").write_text("disable\n")
    finally:
        # perf forwards SIGTERM to the server. The SIGKILL of `close` would leave the server running.
        if server.process:
            server.stop()


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument(
        "workload", nargs="?", default="SET", choices=WORKLOADS, metavar="workload", help="by default, SET"
    )
    parser.add_argument("--seconds", type=float, default=10, help="repeat the workload for at least this time")
    parser.add_argument(
        "--publish", action="store_true", help="replace the picture of the manual, not ./flame-graph.svg"
    )
    options = parser.parse_args()
    if missing := [name for name in ("valkey-benchmark", "perf", "flamegraph") if not shutil.which(name)]:
        parser.error(f"install {' and '.join(missing)}")
    picture = (PAGE.parent if options.publish else Path()) / "flame-graph.svg"
    title = f"{options.workload}, {output_of(LARDER, '--version')}"
    workload = WORKLOADS[options.workload]
    with Profiled(workload.flags, sync=workload.sync) as server:
        record(server, workload, options.seconds)
        files = [f"--perfdata={server.home}/perf.data", f"--output={picture}"]
        subprocess.run([*DRAW.split(), f"--title={title}", *files], check=True)


if __name__ == "__main__":
    main()
