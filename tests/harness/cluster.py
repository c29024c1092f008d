"""A cluster under test, and the faults that its nodes can suffer.

Nodes listen on 127.0.0.1. In a test with the marker `netns`, each node has its own network namespace (`network.py`)
and, for root, its own file system (`disk.py`).
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path
from typing import Any, Self

from tests.harness import logs
from tests.harness.catalog import change
from tests.harness.disk import DISK_BYTES, Disk
from tests.harness.files import of_threads
from tests.harness.http import Http
from tests.harness.network import Network, in_namespace
from tests.harness.server import Server, ServerDied, run_larder
from tests.harness.waiting import wait_until

PEERS_SECRET = "the-secret-of-all-peers"
ELECTION_SETTING = "cluster-election-timeout"
ELECTION_MS_DEFAULT, ELECTION_MS_MAX = 1000, 10_000
READY_PROBE_SECONDS = 5


class Node(Server):
    """One server of a group. `number` counts the nodes in the order of their creation, from 1."""

    def __init__(self, number: int, network: Network | None, *flags: object, **options: Any) -> None:
        super().__init__(*flags, **options)
        self.number, self.network = number, network
        self.disk: Disk | None = None
        self.is_paused = False
        # All nodes of its cluster, including this one.
        self.cluster_nodes: list[Node] = []
        if network:
            self.host = network.add(number)

    @property
    def cluster_port(self) -> int:
        return self.ports["cluster"]

    def command(self) -> list[str]:
        if self.network is None:
            return super().command()
        return [*self.network.prefix(self.number), *super().command(), "--allow-unprotected"]

    def has_keys(self) -> bool:
        """Returns False for a storage member. Reads only the data directory, so it never blocks."""
        return any(self.dir.glob("checkpoints/*.ckpt"))

    def try_call(self, *args: object) -> Any:
        """Like `call`, but returns the exception if the connection fails."""
        try:
            return self.call(*args)
        except OSError as error:
            return error

    def is_serving(self) -> bool:
        """Returns whether this node answers a command that needs a leader."""
        return isinstance(self.try_call("DBSIZE"), int)

    def cli(self, *args: object) -> subprocess.CompletedProcess[str]:
        """Runs `larder cluster ARGS` against this node."""
        login = {} if self.password is None else {"LARDER_REQUIREPASS": self.password}
        return run_larder("cluster", *args, "--host", self.host, "--port", self.port, env=os.environ | login)

    def members(self) -> dict[int, dict[bytes, Any]]:
        """Returns the rows of CLUSTER MEMBERS by member ID."""
        reply = self.call("CLUSTER", "MEMBERS")
        assert isinstance(reply, list), reply
        rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in reply]
        return {row[b"member"]: row for row in rows}

    def last_term_led(self) -> int:
        """Returns the last term in which this node was the leader, according to its log, or 0."""
        log = re.sub(r"\x1b\[[0-9;]*m", "", self.log())
        return max(map(int, re.findall(r"this node (?:is now the leader|leads) .*?term.*?=.*?(\d+)", log)), default=0)

    def pause(self) -> None:
        """Suspends the process with SIGSTOP, if it runs."""
        if self.process:
            self.process.send_signal(signal.SIGSTOP)
            self.is_paused = True
            wait_until(self._is_suspended, "the process has stopped")

    def _is_suspended(self) -> bool:
        """The other threads run on until the one that gets the signal is scheduled. One that waits for a disk stops later."""
        return not any(stat.rpartition(") ")[2][0] in "RS" for stat in of_threads(self._running().pid, "stat"))

    def resume(self) -> None:
        """Undoes `pause`."""
        if self.process:
            self.process.send_signal(signal.SIGCONT)
        self.is_paused = False

    def kill(self) -> None:
        # A process that waits for a frozen disk cannot exit.
        if self.disk:
            self._running().kill()
            self.disk.thaw()
        super().kill()
        self.is_paused = False

    def stop(self) -> int:
        if self.disk:
            self.disk.thaw()
        return super().stop()

    def is_ready(self) -> bool:
        """Returns whether `/health/ready` succeeds, for which a member must be in contact with a leader."""
        try:
            with contextlib.closing(Http(self.admin_port, host=self.host, timeout=READY_PROBE_SECONDS)) as client:
                return client.request("GET", "/health/ready").status == 200
        except (OSError, HTTPException):
            return False

    def restart(self, *, kill: bool = False) -> None:
        """In a healthy cluster, this waits until the node is ready again. It answers PING before it knows its leader.

        That takes a request before the stop. To hit an exact moment, call `kill` and `start` instead.
        """
        awake = [node for node in self.cluster_nodes if node.process is not None and not node.is_paused]
        was_ready = self in awake and awake == self.cluster_nodes and self.is_ready()
        super().restart(kill=kill)
        if was_ready:
            wait_until(self.is_ready, f"node {self.number} is ready again")

    def check_running(self) -> None:
        """Raises `ServerDied` if the process has exited on its own."""
        if (status := self._running().poll()) is not None:
            raise ServerDied(f"node {self.number}: exit status {status}\n{self.log_tail()}")

    def cut_power(self) -> None:
        """Kills the process, if it runs, and discards what it has not synced."""
        assert self.disk, "the node has no disk of its own"
        if self.process is None:
            return
        self.check_running()
        self.pause()
        self.disk.cut_power()
        # SIGSTOP is not immediate. The process may have seen the disk fail and exited, so any status is accepted.
        self.process.kill()
        self.wait()
        self.is_paused = False
        self.disk.restore_power()

    def close(self) -> None:
        if self.disk:
            self.disk.repair()
            if self.process is not None:
                self.process.kill()
                self.wait()
            if self.keep:
                self.disk.restore_power()
                shutil.copytree(self.dir, self.home / "kept")
            self.disk.close()
            self.disk = None
        super().close()
        if self.network:
            self.network.remove(self.number)
            self.network = None


class NodeGroup:
    """Servers on one network. This is the part of `Cluster` that does not depend on a leader."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []
        self.network = Network() if in_namespace() else None

    def running(self) -> list[Node]:
        """Returns the nodes that have not been stopped or killed."""
        return [node for node in self.nodes if node.process is not None]

    def unplug(self, node: Node) -> None:
        """Disconnects a node from all other nodes and from clients."""
        assert self.network, "this needs the marker `netns`"
        self.network.unplug(node.number)

    def block(self, source: Node, target: Node) -> None:
        """Drops every packet from `source` to `target`."""
        assert self.network, "this needs the marker `netns`"
        self.network.block(source.number, target.number)

    def heal(self) -> None:
        """Ends all faults and starts the nodes that are down."""
        if self.network:
            self.network.heal()
        for node in self.nodes:
            if node.disk:
                node.disk.repair()
            node.resume()
        for node in self.nodes:
            if node.process is None:
                node.start()
            node.check_running()

    def discard(self, node: Node) -> None:
        """Kills a node and deletes its directory, without telling the other nodes."""
        self.nodes.remove(node)
        node.close()

    def print_logs(self) -> None:
        """Prints the end of each node's log."""
        for node in self.nodes:
            if node.log_path.exists():
                print(f"log of node {node.number}:\n{node.log_tail()}", file=sys.stderr)

    def close(self, *, keep: bool = False) -> None:
        """Kills all nodes and removes their directories, unless `keep` is set."""
        for node in list(self.nodes):
            node.keep |= keep
            self.discard(node)
        if self.network:
            self.network.close()
            self.network = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if logs.may_have_failed(error):
            self.print_logs()
        self.close()


class Cluster(NodeGroup):
    """A running cluster. Three nodes vote, unless `--shard-copies` is set; the others are storage members.

        Cluster("--segment-bytes 1mb", amqp=True)

    `flags` and `options` are those of `Server` and apply to every node. Each node has an HTTP and an admin port. The
    nodes join one after the other. With `peers=True`, they start together with `--cluster-peers` instead.

    The leader is stable: the nodes have the longest election timeout, so that a busy machine causes no election. With
    `elections=True`, they have the server's default. That is for tests in which a leader may fail.
    """

    def __init__(
        self,
        *flags: object,
        size: int = 3,
        peers: bool = False,
        elections: bool = False,
        disk_bytes: int = DISK_BYTES,
        **options: Any,
    ) -> None:
        super().__init__()
        self._defaults = {} if elections else {ELECTION_SETTING: ELECTION_MS_MAX}
        self._flags, self._disk_bytes, self._created = flags, disk_bytes, 0
        self._options = options | {"http": True, "admin": True, "ports": ["cluster", *options.get("ports", ())]}
        try:
            if peers:
                for node in self.create_peers(size):
                    node.spawn()
                self.wait_until_whole()
                if not elections:
                    self.prevent_elections()
            else:
                # A node has its member ID when it has started, so the next one need not wait for its promotion.
                for node in [self._start_next() for _ in range(size)]:
                    self.wait_until_joined(node)
            if size > 1 and not elections:
                self.term()
        except BaseException:
            self.print_logs()
            self.close()
            raise

    def create_node(self, *flags: object) -> Node:
        """Creates a node with the cluster's flags and these. It is not started."""
        self._created += 1
        node = Node(self._created, self.network, *self._flags, *flags, **self._options)
        node.defaults |= self._defaults
        node.cluster_nodes = self.nodes
        self.nodes.append(node)
        if self.network and os.access("/dev/loop-control", os.W_OK):
            node.disk = Disk(node.dir, node.home / "disk.img", self._disk_bytes)
        return node

    def create_peers(self, count: int) -> list[Node]:
        """Creates nodes that have each other in `cluster-peers`. They are not started."""
        nodes = [self.create_node("--cluster-secret", PEERS_SECRET) for _ in range(count)]
        for node in nodes:
            # Peers elect their first leader, which would take a whole timeout.
            node.defaults.pop(ELECTION_SETTING, None)
        self.list_peers()
        return nodes

    def list_peers(self) -> None:
        """Sets `cluster-peers` to the current addresses of all nodes, for their next start."""
        for node in self.nodes:
            node.env["LARDER_CLUSTER_PEERS"] = ",".join(f"{peer.host}:{peer.cluster_port}" for peer in self.nodes)

    def wait_until_whole(self) -> None:
        """Waits until the members are exactly the running nodes, at their current addresses, and all have joined."""
        wanted = sorted((node.host.encode(), node.cluster_port, True, b"ALIVE") for node in self.running())

        def is_whole(node: Node) -> bool:
            node.check_running()
            rows = node.members().values()
            found = [(row[b"host"], row[b"cluster-port"], row[b"role"] != b"joining", row[b"state"]) for row in rows]
            return sorted(found) == wanted and node.is_serving()

        ignored = (OSError, EOFError, AssertionError)
        wait_until(lambda: all(map(is_whole, self.running())), "all nodes have joined", ignore=ignored)

    def add(self, program: Path | str | None = None) -> Node:
        """Starts one more node, with the cluster's program or this one, and waits until it has joined."""
        node = self._start_next(program)
        self.wait_until_joined(node)
        return node

    def _start_next(self, program: Path | str | None = None) -> Node:
        flags = ""
        if self.nodes:
            member = max(self.running(), key=Node.last_term_led)
            secret = (member.dir / "CLUSTER-SECRET").read_text().strip()
            flags = f"--join {member.host}:{member.cluster_port} --cluster-secret {secret}"
        node = self.create_node(flags)
        node.program = program or node.program
        node.start()
        return node

    def wait_until_joined(self, node: Node) -> None:
        """Waits until `node` serves clients and all running nodes know it as a voter or a storage member."""

        def is_known_to(other: Node) -> bool:
            roles = {row[b"port"]: row[b"role"] for row in other.members().values()}
            return roles.get(node.port) in (b"leader", b"follower", b"storage")

        wait_until(
            lambda: node.is_serving() and all(map(is_known_to, self.running())),
            f"node {node.number} has joined",
            ignore=(OSError, AssertionError),
        )

    def wait_until_serving(self) -> None:
        """Waits until every running node answers commands that need a leader."""
        wait_until(lambda: all(node.is_serving() for node in self.running()), "all nodes serve clients")

    def write(self, key: str) -> None:
        """Sets `key` to "x"."""
        assert self.leader().call("SET", key, "x") == b"OK"

    def remove(self, node: Node) -> None:
        """Removes a node from the cluster, whether it runs or not, and deletes its directory."""
        member_id = self.member_id(node)

        def is_removed() -> bool:
            reply = self.last_leader(other_than=node).try_call("CLUSTER", "FORGET", member_id)
            # If the leader changed, an earlier attempt may have succeeded without a reply.
            return reply == b"OK" or "there is no member" in str(reply)

        wait_until(is_removed, f"node {node.number} is removed")
        if node.process is not None:
            # Until it exits, the other nodes may count on its vote.
            node.wait()
        self.discard(node)

    def leader(self) -> Node:
        """Waits until a running node reports that it is the leader, and returns it."""

        def find() -> Node | None:
            awake = (node for node in self.running() if not node.is_paused)
            return next((node for node in awake if node.call("ROLE")[0] == b"master"), None)

        return wait_until(find, "a leader", ignore=OSError)

    def make_leader(self, node: Node) -> None:
        """Transfers the leadership to `node`. Retries, because a busy machine can cause an election."""

        def leads() -> bool:
            node.try_call("CLUSTER", "FAILOVER", "TO", self.member_id(node))
            return self.leader() is node

        wait_until(leads, f"node {node.number} leads", ignore=(OSError, AssertionError))

    def follower(self) -> Node:
        """Returns a running node that has the keys and is not the leader."""
        leader = self.leader()
        return next(node for node in self.running() if node is not leader and node.has_keys())

    def wait_for_voters(self, count: int = 3) -> set[Node]:
        """Waits until exactly this many running nodes vote and have the keys, and returns them."""

        def find() -> set[Node] | None:
            roles = {row[b"port"]: row[b"role"] for row in self.leader().members().values()}
            ports = {port for port, role in roles.items() if role != b"storage"}
            voters = {node for node in self.running() if node.has_keys()}
            is_settled = {node.port for node in voters} == ports and b"joining" not in roles.values()
            return voters if is_settled and len(voters) == count and all(map(Node.is_serving, self.running())) else None

        return set(wait_until(find, f"{count} nodes vote", ignore=(OSError, EOFError, AssertionError)))

    def last_leader(self, other_than: Node | None = None) -> Node:
        """Returns the node that was elected last, even if it is down. Reads only the logs, so it never blocks."""
        assert any(node.last_term_led() for node in self.nodes), "no log shows an election"
        return max((node for node in self.nodes if node is not other_than), key=Node.last_term_led)

    def member_id(self, node: Node) -> int:
        """Returns the ID that `larder cluster` uses for a node."""
        return next(member for member, row in self.leader().members().items() if row[b"port"] == node.port)

    def term(self) -> int:
        """Waits until all running nodes follow one leader that sees them as alive. Returns the term."""

        def find() -> int | None:
            leader, running = self.leader(), self.running()
            states = {row[b"port"]: row[b"state"] for row in leader.members().values()}
            followed = {node.call("ROLE")[2] for node in running if node is not leader}
            is_settled = followed <= {leader.port} and all(states.get(node.port) == b"ALIVE" for node in running)
            replicas = filter(Node.has_keys, running)
            terms = {line for node in replicas for line in node.call("CLUSTER", "INFO").split() if b"log_term:" in line}
            return int(terms.pop().split(b":")[1]) if is_settled and len(terms) == 1 else None

        return wait_until(find, "all nodes follow one leader", ignore=(OSError, TypeError))

    def prevent_elections(self) -> Self:
        """Makes the leader stable from now on, and waits until all nodes follow it."""
        self._set_election_timeout(ELECTION_MS_MAX)
        self.term()
        return self

    def allow_elections(self, timeout_ms: int = ELECTION_MS_DEFAULT) -> None:
        """Ends the stability of the leader, for a test that waits for the successor of a failed one."""
        self._set_election_timeout(timeout_ms)

    def _set_election_timeout(self, timeout_ms: int) -> None:
        # Before the upgrade of a cluster, each node has its own settings.
        for node in self.running():
            change(node, "CONFIG", "SET", ELECTION_SETTING, timeout_ms)


# The type of the fixture `start_cluster`.
StartCluster = Callable[..., Cluster]
