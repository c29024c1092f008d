"""The site: a cluster with TLS and passwords behind HAProxy, from the two files of the recipe for a TCP balancer.

Each node has a loopback address of its own, and the balancer has 127.0.0.1. So all use the same port numbers, as
in the recipe. Each node also has a plaintext port, which only the harness uses.
"""

import contextlib
import dataclasses
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Self

from tests.harness import LARDER, Authority, Cluster, Node, free_port, wait_until
from tests.harness.certificates import replace
from tests.harness.cluster import PEERS_SECRET
from tests.harness.examples import code_blocks
from tests.harness.programs import run_program
from tests.harness.shards import detach, spread
from tests.harness.waiting import WAIT_SECONDS

RECIPE = "docs/recipes/tcp-balancer.md"
RECIPE_PORTS = {"tls": 6380, "amqp-tls": 5671, "s3-tls": 9443, "admin": 9121}
BALANCER_HOST = "127.0.0.1"
NODE_HOSTS = [f"127.0.0.{number}" for number in range(11, 20)]
USER = "shop"
# A spread database refuses AMQP, so those clients have a database of their own.
AMQP_DB = 1
TOOL_SECONDS_MAX = 300


@dataclasses.dataclass(frozen=True)
class Login:
    """The secrets of the applications' user. Each rotation begins a new generation."""

    generation: int

    @property
    def password(self) -> str:
        return f"password-{self.generation}"

    @property
    def access_key(self) -> str:
        return f"{USER}-{self.generation}"

    @property
    def secret_key(self) -> str:
        return f"secret-key-{self.generation}"


class Nodes(Cluster):
    """A cluster whose nodes differ in their addresses, and share the numbers of the recipe's ports."""

    def __init__(self, *flags: object, shared_ports: dict[str, int], is_busy: bool) -> None:
        self._shared_ports = shared_ports
        # Earlier releases ignore this variable, but would refuse the flag.
        env = {"LARDER_DRAIN_TIMEOUT": "30"} if is_busy else {}
        super().__init__(*flags, peers=True, elections=not is_busy, password="administrator-1", env=env)

    def create_node(self, *flags: object) -> Node:
        node = super().create_node(*flags)
        node.host = NODE_HOSTS[node.number - 1]
        node.password = self.nodes[0].password
        node.ports |= self._shared_ports
        node.defaults |= {"admin-bind": node.host}
        return node


class Site:
    """Use it in a `with` statement, which starts everything. Applications connect to `BALANCER_HOST` and `ports`."""

    def __init__(self, *, is_spread: bool, is_busy: bool, flags: Iterable[object] = ()) -> None:
        self.is_spread, self.is_busy, self._flags = is_spread, is_busy, flags
        self.ports = {name: free_port() for name in RECIPE_PORTS}
        self.login = Login(1)

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            self.home = Path(tempfile.mkdtemp(prefix="larder-day-"))
            self._authority = Authority(self.home / "authority", "ca")
            self.ca_file = str(shutil.copy(self._authority.certificate, self.home))
            self.install_certificate()
            self.cluster = stack.enter_context(self._start_nodes())
            if self.is_spread:
                spread(self.cluster, 0, 4)
                detach(self.cluster, AMQP_DB)
            self._start_balancer(stack)
            self.command("ACL", "SETUSER", USER, "on", f">{self.login.password}", "~*", "&*", "+@all", "-@admin")
            self.command("ACCESSKEY", "ADD", USER, self.login.access_key, self.login.secret_key)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        for node in self.cluster.nodes:
            self.save_log(node)
        self._stack.close()
        if isinstance(error, Exception):
            print(f"the logs of the nodes and the workers are in {self.home}", flush=True)
        else:
            shutil.rmtree(self.home)

    def save_log(self, node: Node) -> None:
        """Copies the log of a node to the site's directory, which stays after a failure."""
        shutil.copy(node.log_path, self.home / f"node-{node.number}.log")

    def _recipe_file(self, language: str) -> str:
        (text,) = code_blocks(RECIPE, language)
        ports = {str(usual): str(self.ports[name]) for name, usual in RECIPE_PORTS.items()}
        text = re.sub(rf"\b({'|'.join(ports)})\b", lambda usual: ports[usual[0]], text)
        return text.replace("/etc/larder", str(self.home)).replace("*:", f"{BALANCER_HOST}:")

    def _start_nodes(self) -> Nodes:
        config = self.home / "larder.toml"
        # The harness sets the addresses.
        config.write_text(re.sub(r"(?m)^(bind|admin-bind|cluster-peers) = .*\n", "", self._recipe_file("toml")))
        return Nodes("--config", config, "--partitions 8", *self._flags, shared_ports=self.ports, is_busy=self.is_busy)

    def _start_balancer(self, stack: contextlib.ExitStack) -> None:
        self._write_balancer_config()
        # As Debian's service does, this runs a master process, which reloads on SIGUSR2.
        command = [shutil.which("haproxy") or "/usr/sbin/haproxy", "-W", "-f", str(self.home / "haproxy.cfg")]
        self._balancer = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, process_group=0))
        stack.callback(os.killpg, self._balancer.pid, signal.SIGKILL)
        wait_until(lambda: self.served_certificate(BALANCER_HOST), "the balancer serves", ignore=OSError)

    def _write_balancer_config(self) -> None:
        servers = "".join(f"    server db{node.number} {node.host}\n" for node in self.cluster.nodes)
        text, count = re.subn(r"(?m)(^    server .*\n)+", servers, self._recipe_file("haproxy"))
        assert count == 1, "the recipe has one list of servers"
        # Only root can change its user.
        (self.home / "haproxy.cfg").write_text(re.sub(r"(?m)^    (user|group) .*\n", "", text))

    def publish_nodes(self) -> None:
        """Writes the present nodes into `cluster-peers` and into the balancer's file, and reloads the balancer."""
        self.cluster.list_peers()
        self._write_balancer_config()
        self._balancer.send_signal(signal.SIGUSR2)

    def start_new_node(self) -> Node:
        """Starts an empty node with the command of the others."""
        node = self.cluster.create_node("--cluster-secret", PEERS_SECRET)
        self.cluster.list_peers()
        node.start()
        return node

    def install_certificate(self) -> bytes:
        """Issues a certificate, and replaces the files that all nodes use. Returns it in DER."""
        certificate, key = self._authority.sign("server", addresses=NODE_HOSTS)
        replace(key, self.home / "server.key")
        replace(certificate, self.home / "server.crt")
        return ssl.PEM_cert_to_DER_cert(certificate.read_text())

    def tls_context(self) -> ssl.SSLContext:
        """Returns a client's context that trusts the site's CA."""
        return ssl.create_default_context(cafile=self.ca_file)

    def served_certificate(self, host: str) -> bytes | None:
        """Returns the certificate that a new connection to `host` gets, in DER."""
        with (
            socket.create_connection((host, self.ports["tls"]), WAIT_SECONDS) as plain,
            self.tls_context().wrap_socket(plain, server_hostname=host) as secure,
        ):
            return secure.getpeercert(binary_form=True)

    def tool(self, *args: object, words: tuple[object, ...] = ()) -> str:
        """Runs `larder ARGS` as the administrator, through the balancer. Returns its output."""
        address = ["--host", BALANCER_HOST, "--port", self.ports["tls"], "--cacert", self.ca_file]
        env = os.environ | {"LARDER_REQUIREPASS": str(self.cluster.nodes[0].password)}
        return run_program(LARDER, *args, *address, *words, env=env, timeout=TOOL_SECONDS_MAX).stdout

    def command(self, *words: object) -> str:
        """Runs one command with `larder cli`. Fails if the reply is an error."""
        return self.tool("cli", words=words)
