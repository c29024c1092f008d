"""A server under test: a temporary data directory, its ports, and the process that serves it."""

import contextlib
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Self

from tests.harness import logs
from tests.harness.files import find
from tests.harness.http import Http
from tests.harness.paths import LARDER
from tests.harness.ports import free_port
from tests.harness.resp import Connection
from tests.harness.waiting import WAIT_SECONDS, wait_until

APPENDFSYNC = {"always": "always", "everysec": "everysec", "os": "no"}
SYNC_MODES = tuple(APPENDFSYNC)
LOG_LINES_SHOWN = 20
START_SECONDS_MAX = 240
# Set by `pytest --deny-writes`. It is an environment variable so that programs started by tests inherit it.
DENY_WRITES = "LARDER_TEST_DENY_WRITES"


class ServerDied(Exception):
    """The server exited on its own. The message holds its exit status and the end of its log."""


class Server:
    """A Larder server. The constructor reserves the directory and the ports; `start` starts the process.

        Server("--maxmemory 8mb", http=True, ports=["json"], password="secret")

    `flags` are further flags of `larder serve`. A string is split as a shell would split it; any other value, such as
    a path or a number, is one argument. They replace the defaults set here, and may be changed before a restart.

    The RESP port is `port`. `http=True` opens `http_port`, and likewise `s3`, `amqp`, `gearman` and `admin`. Each name
    in `ports` opens another one: "json" passes `--json-port`, and the number is `ports["json"]`.
    """

    def __init__(
        self,
        *flags: object,
        sync: str = "everysec",
        http: bool = False,
        s3: bool = False,
        amqp: bool = False,
        gearman: bool = False,
        admin: bool = False,
        ports: Iterable[str] = (),
        password: str | None = None,
        env: Mapping[str, str] | None = None,
        program: Path | str = LARDER,
    ) -> None:
        self.flags = [word for flag in flags for word in (shlex.split(flag) if isinstance(flag, str) else [str(flag)])]
        # Further settings by name, which apply unless `flags` has them.
        self.defaults: dict[str, object] = {}
        self.sync, self.password, self.env, self.program = sync, password, dict(env or {}), program
        wanted = {"http": http, "s3": s3, "amqp": amqp, "gearman": gearman, "admin": admin}
        self.ports = {name: free_port() for name in [*filter(wanted.get, wanted), *ports]}
        self.host, self.port = "127.0.0.1", free_port()
        self.home = Path(tempfile.mkdtemp(prefix="larder-test-"))
        self.dir = self.home / "data"
        self.dir.mkdir()
        self.log_path = self.home / "server.log"
        self.log_path.touch()
        self._test = logs.current_test()
        self.process: subprocess.Popen[bytes] | None = None
        self.keep = False  # Whether `close` leaves the directory in place.

    @property
    def http_port(self) -> int:
        return self.ports["http"]

    @property
    def s3_port(self) -> int:
        return self.ports["s3"]

    @property
    def amqp_port(self) -> int:
        return self.ports["amqp"]

    @property
    def gearman_port(self) -> int:
        return self.ports["gearman"]

    @property
    def admin_port(self) -> int:
        return self.ports["admin"]

    @property
    def pid(self) -> int:
        return self._running().pid

    def command(self) -> list[str]:
        """Returns the command line that starts the server."""
        settings: dict[str, object] = {"data-dir": self.dir, "bind": self.host, "port": self.port, "sync": self.sync}
        settings |= {"admin-port": 0, "http-port": 0} | {f"{name}-port": port for name, port in self.ports.items()}
        settings |= self.defaults
        if self.password is not None:
            settings["requirepass"] = self.password
        if DENY_WRITES in os.environ:
            login = "nopass" if self.password is None else f">{self.password}"
            settings["users"] = f"default on {login} ~* &* +@all -@write"
        defaults = [(f"--{name}", str(value)) for name, value in settings.items() if f"--{name}" not in self.flags]
        return [str(self.program), "serve", *(word for pair in defaults for word in pair), *self.flags]

    def spawn(self) -> None:
        """Starts the process without waiting for it."""
        assert self.process is None, "the server is already running"
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                self.command(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=os.environ | self.env,
                # Ctrl-C must reach only the test. A new session would also get its own share of the CPU from Linux.
                process_group=0,
            )

    def start(self) -> float:
        """Starts the process and waits until it answers PING. Returns the seconds that took."""
        begun = time.monotonic()
        self.spawn()
        wait_until(self._is_ready, "the server answers PING", timeout=START_SECONDS_MAX)
        return time.monotonic() - begun

    def _is_ready(self) -> bool:
        if (status := self._running().poll()) is not None:
            self.process = None
            raise ServerDied(f"exit status {status}\n{self.log_tail()}")
        with contextlib.suppress(OSError), socket.create_connection((self.host, self.port), timeout=1) as probe:
            probe.sendall(b"PING\r\n")
            return probe.recv(16).startswith((b"+PONG", b"-NOAUTH", b"-NOPERM"))
        return False

    def _running(self) -> subprocess.Popen[bytes]:
        assert self.process is not None, "the server is not running"
        return self.process

    def kill(self) -> None:
        """Kills the process with SIGKILL and waits for it. Raises `ServerDied` if it had already exited."""
        process = self._running()
        if process.poll() not in (None, -signal.SIGKILL):
            raise ServerDied(f"exit status {process.returncode} before the kill\n{self.log_tail()}")
        process.kill()
        self.wait()

    def stop(self) -> int:
        """Shuts the server down with SIGTERM and returns its exit status."""
        self._running().terminate()
        return self.wait()

    def wait(self) -> int:
        """Waits until the process exits and returns its exit status."""
        status = self._running().wait(WAIT_SECONDS)
        self.process = None
        return status

    def restart(self, *, kill: bool = False) -> None:
        """Stops the server cleanly, or kills it, and starts it again with the same directory and ports."""
        if kill:
            self.kill()
        elif status := self.stop():
            raise ServerDied(f"exit status {status} after SIGTERM\n{self.log_tail()}")
        self.start()

    def connect(self, user: str | None = None, password: str | None = None) -> Connection:
        """Opens a RESP connection. It logs in as `user`, or as the default user if the server has a password."""
        connection = Connection(self.port, self.host, timeout=WAIT_SECONDS)
        password = self.password if password is None else password
        if user is not None or password is not None:
            reply = connection.call("AUTH", user or "default", password or "")
            assert reply == b"OK", reply
        return connection

    def call(self, *args: object) -> Any:
        """Runs one command on a new connection and returns the reply. An error reply is returned as `Refused`."""
        with self.connect() as connection:
            return connection.call(*args)

    def info(self, *sections: str) -> dict[str, str]:
        """Returns the fields of INFO."""
        lines = self.call("INFO", *sections).decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line and not line.startswith("#"))

    def http(self) -> Http:
        """Returns a client for the HTTP port. If the server has a password, the client sends it."""
        client = Http(self.http_port, host=self.host)
        if self.password is not None:
            client.headers["Authorization"] = f"Bearer {self.password}"
        return client

    def blob_files(self) -> list[Path]:
        """Returns the files of the blob store."""
        return [path for path in find(self.dir, "blobs/**/*") if path.is_file() and path.name != "PLACED"]

    def rss_bytes(self, kind: str = "VmRSS") -> int:
        """Returns the resident memory of the process. The kind `RssAnon` excludes the program's code."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith(f"{kind}:"):
                return int(line.split()[1]) * 1024
        raise ServerDied(f"the process has exited\n{self.log_tail()}")

    def cpu_seconds(self) -> float:
        """Returns the CPU time that the process has used."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def log(self) -> str:
        """Returns everything that the server has logged, across restarts."""
        return self.log_path.read_text(errors="replace")

    def log_tail(self) -> str:
        """Returns the last lines of the log."""
        return "\n".join(self.log().splitlines()[-LOG_LINES_SHOWN:])

    def close(self) -> None:
        """Kills the process and removes the directory, unless `keep` is set."""
        if self.process is not None:
            self.process.kill()
            self.wait()
        logs.save(self.log_path, self._test, self.port)
        if self.keep and DENY_WRITES not in os.environ:
            print(f"data directory and log kept in {self.home}", file=sys.stderr)
        else:
            shutil.rmtree(self.home, ignore_errors=True)

    def __enter__(self) -> Self:
        """Does not start the server."""
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if logs.may_have_failed(error) and self.log_path.exists():
            print(f"log of the server on port {self.port}:\n{self.log_tail()}", file=sys.stderr)
        self.close()


class RedisServer(Server):
    """A `redis-server` with an append-only file, for tests that compare Larder with Redis."""

    def command(self) -> list[str]:
        program = "redis-server" if self.program == LARDER else str(self.program)
        where = ["--dir", str(self.dir), "--bind", self.host, "--port", str(self.port)]
        storage = ["--save", "", "--appendonly", "yes", "--appendfsync", APPENDFSYNC[self.sync]]
        password = [] if self.password is None else ["--requirepass", self.password]
        return [program, *where, *storage, *password, *self.flags]


# The type of the fixture `start_server`.
StartServer = Callable[..., Server]


def run_larder(*args: object, **options: Any) -> subprocess.CompletedProcess[str]:
    """Runs `larder` with these arguments and captures its output as text. `options` go to `subprocess.run`."""
    options = {"capture_output": True, "text": True, "timeout": 120} | options
    return subprocess.run([str(LARDER), *map(str, args)], check=options.pop("check", False), **options)
