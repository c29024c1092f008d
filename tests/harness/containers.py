"""Runs what the files in `packaging` describe, without a container engine.

A container is a process with its own network, mount and PID namespaces. Its root directory is read-only and holds the
machine's `/usr`, the program under test, its volumes and an `/etc/hosts`, which takes the place of DNS. This needs the
marker `netns` and the real root user.
"""

import json
import os
import re
import shlex
import signal
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from tests.harness.network import Network
from tests.harness.paths import LARDER, ROOT
from tests.harness.waiting import WAIT_SECONDS

PROGRAM_DIR = "/opt/bin"
PATH = f"{PROGRAM_DIR}:/usr/sbin:/usr/bin:/sbin:/bin"


def can_switch_user() -> bool:
    """Returns whether this process is root, and not only in a user namespace with a single user."""
    return os.getuid() == 0 and int(Path("/proc/self/uid_map").read_text().split()[2]) > 1


class Image:
    """The last stage of the Containerfile."""

    def __init__(self) -> None:
        text = (ROOT / "packaging/Containerfile").read_text().replace("\\\n", " ").rpartition("\nFROM ")[2]
        lines = [line.split(" ", 1) for line in text.splitlines()[1:] if line and not line.startswith("#")]
        self.instructions = dict(lines)
        assert len(self.instructions) == len(lines), "an instruction is repeated"
        self.uid, self.gid = map(int, self.instructions["USER"].split(":"))
        self.env = dict(word.split("=", 1) for word in shlex.split(self.instructions["ENV"]))
        self.ports = set(map(int, self.instructions["EXPOSE"].split()))
        self.entrypoint: list[str] = json.loads(self.instructions["ENTRYPOINT"])
        self.health_check: list[str] = json.loads(self.instructions["HEALTHCHECK"].partition(" CMD ")[2])


@dataclass
class Container:
    """One container. `mounts` maps its paths to those of the machine; only `writable` and `scratch` can be written."""

    name: str
    image: Image
    env: dict[str, str]
    mounts: dict[str, Path]
    writable: str
    args: list[str] = field(default_factory=list)
    # Replaces the entrypoint of the image.
    command: list[str] = field(default_factory=list)
    scratch: str = ""
    address: str = ""
    process: subprocess.Popen[bytes] | None = None

    def as_user(self, root: Path | str, command: list[str]) -> list[str]:
        """Returns the arguments that run a command in the root directory, with the image's user and environment."""
        user = f"--userspec={self.image.uid}:{self.image.gid}"
        variables = [f"{name}={value}" for name, value in ({"PATH": PATH} | self.image.env | self.env).items()]
        start = ["env", "--ignore-environment", f"--chdir={self.image.instructions['WORKDIR']}", *variables]
        return ["chroot", user, f"--groups={self.image.gid}", str(root), *start, *command]

    @property
    def pid(self) -> int:
        """The ID of the container's first process, as the machine sees it."""
        assert self.process, f"{self.name} is not running"
        return int(subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True, check=True).stdout)


class Engine:
    """Starts and stops containers. Each start gives a container a new address, and its name resolves only while it runs."""

    def __init__(self, home: Path) -> None:
        self.home, self.network = home, Network()
        self.containers: dict[str, Container] = {}
        self._started = 0

    def _root(self, container: Container) -> Path:
        return self.home / f"root-{container.name}"

    def log(self, container: Container) -> str:
        """Returns what a container has printed, across restarts."""
        return (self.home / f"{container.name}.log").read_text()

    def _prepare_root(self, container: Container) -> str:
        """Creates the root directory. Returns the shell commands that mount its parts."""
        root = self._root(container)
        (root / "etc").mkdir(parents=True, exist_ok=True)
        (root / "etc/nsswitch.conf").write_text("hosts: files\n")
        (root / "proc").mkdir(exist_ok=True)
        mounts = {f"{PROGRAM_DIR}/larder": LARDER.resolve(), "/dev/null": Path("/dev/null")} | container.mounts
        for path in map(Path, ("/usr", "/bin", "/sbin", "/lib", "/lib64")):
            if path.is_dir():
                mounts[str(path)] = path
        commands = [["mount", "--bind", "-o", "ro", root, root], ["mount", "-t", "proc", "proc", root / "proc"]]
        for inside, outside in mounts.items():
            target = root / inside.lstrip("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            if outside.is_dir():
                target.mkdir(exist_ok=True)
            else:
                target.touch()
            mode = "rw" if inside in (container.writable, container.scratch) else "ro"
            commands.append(["mount", "--bind", "-o", mode, outside, target])
        return " && ".join(shlex.join(map(str, command)) for command in commands)

    def _publish_names(self) -> None:
        running = [container for container in self.containers.values() if container.address]
        hosts = "127.0.0.1 localhost\n" + "".join(f"{one.address} {one.name}\n" for one in running)
        for container in running:
            draft = self._root(container) / "etc/hosts.new"
            draft.write_text(hosts)
            draft.replace(draft.with_name("hosts"))

    def start(self, container: Container) -> None:
        """Starts a container without waiting for it."""
        self._started += 1
        self.containers[container.name], container.address = container, self.network.add(self._started)
        mount = self._prepare_root(container)
        self._publish_names()
        command = (container.command or container.image.entrypoint) + container.args
        run = shlex.join(container.as_user(self._root(container), command))
        unshare = ["unshare", "--mount", "--pid", "--fork", "sh", "-c", f"{mount} && exec {run}"]
        with open(self.home / f"{container.name}.log", "ab") as log:
            container.process = subprocess.Popen(
                [*self.network.prefix(self._started), *unshare],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def exec(self, container: Container, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command in a running container, as `docker exec` does."""
        enter = ["nsenter", "--target", str(container.pid), "--net", "--mount", "--pid"]
        words = [*enter, *container.as_user(self._root(container), list(command))]
        return subprocess.run(words, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)

    def stop(self, container: Container, *, kill: bool = False) -> int:
        """Sends SIGTERM or SIGKILL to a container and removes its address. Returns the exit status."""
        assert container.process, f"{container.name} is not running"
        os.kill(container.pid, signal.SIGKILL if kill else signal.SIGTERM)
        return self.wait(container)

    def wait(self, container: Container) -> int:
        """Waits until a container has exited, and removes its address. Returns the exit status."""
        assert container.process, f"{container.name} is not running"
        status = container.process.wait(WAIT_SECONDS)
        self.network.remove(int(container.address.rpartition(".")[2]))
        container.process, container.address = None, ""
        self._publish_names()
        return status

    def close(self) -> None:
        """Kills all containers, and prints their logs for the report of a failed test."""
        for container in self.containers.values():
            if container.process and container.process.poll() is None:
                os.killpg(container.process.pid, signal.SIGKILL)
                container.process.wait()
            print(f"log of {container.name}:\n{self.log(container)}")
        self.network.close()


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces `$(NAME)`, as Kubernetes does in `env`, `command` and `args`."""
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)
