"""`larder dev` under test."""

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.harness.files import find, open_files
from tests.harness.paths import LARDER
from tests.harness.resp import Connection
from tests.harness.server import Server
from tests.harness.waiting import WAIT_SECONDS, wait_until


def has_ended(pid: int) -> bool:
    """Returns whether a process is gone. One that nobody has waited for counts if none of its threads runs."""
    try:
        is_zombie = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] in "ZX"
        return is_zombie and len(os.listdir(f"/proc/{pid}/task")) == 1
    except (FileNotFoundError, ProcessLookupError):
        return True


def wait_for_end(*pids: int) -> None:
    """Waits until these processes have ended."""
    wait_until(lambda: all(map(has_ended, pids)), f"the processes {pids} end")


def disk_bytes(home: str, pid: int | None = None) -> int:
    """Returns the space that a directory takes, with the files without names that this process has open there."""
    files = {}
    for path in [*find(Path(home), "**/*"), *(open_files(pid) if pid else ())]:
        with contextlib.suppress(FileNotFoundError):
            if not path.is_symlink() or os.readlink(path).startswith(home):
                found = path.stat()
                files[found.st_ino] = found.st_blocks * 512
    return sum(files.values())


class Dev:
    """A running `larder dev`. `info` is what it has printed with `--json`."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout
        line = process.stdout.readline()
        assert line, f"larder dev has exited with {process.wait()}"
        self.process = process
        self.info: dict[str, Any] = json.loads(line)

    def call(self, *args: object, node: int = 0) -> Any:
        """Runs one command on a new connection."""
        with Connection(self.info["nodes"][node]["redis_port"], timeout=WAIT_SECONDS) as connection:
            return connection.call(*args)

    def pids(self) -> list[int]:
        """Returns the IDs of all its processes."""
        return [self.info["pid"], *(node["pid"] for node in self.info["nodes"])]

    def interrupt(self) -> int:
        """Does what Ctrl-C does, and returns the exit status."""
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(WAIT_SECONDS)


@contextlib.contextmanager
def dev(*flags: object, env: Mapping[str, object] | None = None) -> Iterator[Dev]:
    """Runs `larder dev` on free ports."""
    command = [str(word) for word in (LARDER, "dev", "--free-ports", "--json", *flags)]
    variables = os.environ | {name: str(value) for name, value in (env or {}).items()}
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=variables) as process:
        try:
            yield Dev(process)
        finally:
            process.terminate()


class DevServer(Server):
    """`larder dev` with a directory and ports that last across restarts. Use `start_server(kind=DevServer)`."""

    def __init__(self, *flags: object, **options: Any) -> None:
        super().__init__(*flags, http=True, amqp=True, s3=True, ports=["amqp-http"], **options)

    def command(self) -> list[str]:
        program, _, *flags = super().command()
        return [program, "dev", *flags]

    def kill(self) -> None:
        """Kills the node, which ends `larder dev`."""
        os.kill(int(self.info("server")["process_id"]), signal.SIGKILL)
        self.wait()

    def close(self) -> None:
        if self.process is not None:
            self.stop()
        super().close()
