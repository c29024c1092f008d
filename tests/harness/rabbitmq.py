"""RabbitMQ, for programs that compare Larder with it."""

import contextlib
import os
import pathlib
import resource
import shutil
import signal
import socket
import subprocess
import tempfile
from typing import Any

from tests.harness.amqp import Wire
from tests.harness.ports import free_port
from tests.harness.waiting import wait_until

RABBITMQ = "/usr/lib/rabbitmq/bin/rabbitmq-server"
# The program of a later release, with its Erlang in the same folder. `.ci/long` installs it.
RECENT = os.environ.get("LARDER_TEST_RABBITMQ", "")
# Erlang flags for one scheduler that does not spin while it is idle.
LOW_CPU = "+S 1 +sbwt none +sbwtdcpu none +sbwtdio none"
TICKS_PER_S = os.sysconf("SC_CLK_TCK")


class Processes:
    """All processes in the process session of a server."""

    def __init__(self, session: int) -> None:
        """`session` is the PID of the first process."""
        self.session = session

    def stats(self) -> list[list[str]]:
        """Returns the fields of /proc/PID/stat for each process, starting with the state."""
        found = []
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                if int(fields[3]) == self.session:
                    found.append(fields)
        return found

    def cpu_s(self) -> float:
        """User and system time."""
        return sum(int(fields[11]) + int(fields[12]) for fields in self.stats()) / TICKS_PER_S

    def memory_mib(self) -> float:
        """Resident memory."""
        return sum(int(fields[21]) for fields in self.stats()) * resource.getpagesize() / (1 << 20)


class RabbitMq:
    """RabbitMQ, by default Debian's without its wrapper, which would change the user."""

    def __init__(self, port: int = 0, erlang_flags: str = "", *, program: str = RABBITMQ, http_port: int = 0) -> None:
        """Starts it in a session of its own, with all files in one directory. Without a port, it takes a free one.

        With `http_port`, it serves the management API there.
        """
        self.port, names_port = port or free_port(), free_port()
        self.http_port = http_port
        self.home = pathlib.Path(tempfile.mkdtemp(prefix="larder-test-rabbitmq-"))
        (self.home / "empty").touch()
        (self.home / "plugins").write_text("[rabbitmq_management].\n" if http_port else "[].\n")
        management = (
            f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {http_port}\ncollect_statistics_interval = 500\n"
        )
        (self.home / "rabbitmq.conf").write_text(
            f"listeners.tcp.default = 127.0.0.1:{self.port}\nlog.console.level = error\n{management if http_port else ''}"
        )
        places = {
            "HOME": "",
            "RABBITMQ_MNESIA_BASE": "mnesia",
            "RABBITMQ_LOG_BASE": "log",
            "RABBITMQ_CONF_ENV_FILE": "empty",
            "RABBITMQ_CONFIG_FILE": "rabbitmq.conf",
            "RABBITMQ_CONFIG_FILES": "conf.d",
            "RABBITMQ_ADVANCED_CONFIG_FILE": "advanced.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": "plugins",
            "RABBITMQ_PID_FILE": "pid",
        }
        environment = os.environ | {name: str(self.home / file) for name, file in places.items()}
        environment |= {
            "PATH": f"{pathlib.Path(program).parent}:{os.environ['PATH']}",
            "RABBITMQ_NODENAME": f"load{self.port}@localhost",
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_CTL_ERL_ARGS": erlang_flags,
            "ERL_EPMD_PORT": str(names_port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"-kernel inet_dist_use_interface {{127,0,0,1}} {erlang_flags}",
        }
        # With it, `rabbitmqctl` reaches this server.
        self.environment = environment
        with open(self.home / "output", "wb") as log:
            quiet: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.names = subprocess.Popen(["epmd", "-address", "127.0.0.1", "-port", str(names_port)], **quiet)
            self.process = subprocess.Popen([program], env=environment, start_new_session=True, **quiet)
        self.processes = Processes(self.process.pid)
        try:
            self.wait()
        except BaseException:
            self.stop()
            raise

    def wait(self) -> None:
        """Waits until it accepts connections."""

        def connect() -> Wire:
            if self.process.poll() is not None:
                raise RuntimeError(f"RabbitMQ has exited:\n{(self.home / 'output').read_text()[-2000:]}")
            return Wire(self.port)

        wait_until(connect, "RabbitMQ starts", timeout=300, ignore=OSError).close()
        if self.http_port:
            wait_until(
                lambda: socket.create_connection(("127.0.0.1", self.http_port)), "it serves HTTP", ignore=OSError
            ).close()

    def stop(self) -> None:
        """Ends its session and removes its files."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self.names.kill()
        self.names.wait()
        shutil.rmtree(self.home, ignore_errors=True)
