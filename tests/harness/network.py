"""A private network in which each node has its own namespace, so that tests can partition nodes.

```text
            bridge, 10.77.0.254: the clients
   ┌────────────┼────────────┐
 node 1       node 2       node 3         10.77.0.1, .2, .3
```
The whole test process runs in private network and mount namespaces, so the machine's network does not change. A test
gets there with the marker `netns`, and a program with `enter_namespace`.
"""

import functools
import os
import subprocess
import sys

SUBNET = "10.77.0"
_INSIDE = "LARDER_TEST_NETWORK"
UNSHARE_COMMANDS = (["unshare", "--net", "--mount"], ["unshare", "--net", "--mount", "--user", "--map-root-user"])
_PREPARE = (
    "mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns && ip netns add probe && ip netns delete probe"
    " && ip link set lo up"
)


def in_namespace() -> bool:
    """Returns whether this process runs in the private namespaces."""
    return _INSIDE in os.environ


@functools.cache
def namespace_prefix() -> tuple[str, ...]:
    """Returns the arguments that run a command in private namespaces. Empty if the machine does not allow that."""
    for unshare in UNSHARE_COMMANDS:
        if subprocess.run(["env", *unshare, "sh", "-c", _PREPARE], capture_output=True, check=False).returncode == 0:
            return (*unshare, "sh", "-c", f'{_PREPARE} && export {_INSIDE}=1 && exec "$0" "$@"')
    return ()


def enter_namespace() -> None:
    """Restarts this program in private namespaces. If that is not possible, prints a notice and returns."""
    if in_namespace():
        return
    if prefix := namespace_prefix():
        os.execvp(prefix[0], [*prefix, sys.executable, *sys.orig_argv[1:]])
    print("no network namespaces: nodes are killed and paused, but not partitioned", flush=True)


def _ip(*args: object) -> None:
    subprocess.run(["ip", *map(str, args)], check=True, capture_output=True)


class Network:
    """The bridge and the namespaces of the nodes, which are numbered from 1."""

    def __init__(self) -> None:
        assert in_namespace(), "this would change the machine's network"
        self._numbers: set[int] = set()
        self._blocked: set[tuple[int, int]] = set()
        _ip("link", "add", "clients", "type", "bridge")
        _ip("addr", "add", f"{SUBNET}.254/24", "dev", "clients")
        _ip("link", "set", "clients", "up")

    def add(self, number: int) -> str:
        """Creates the namespace of a node and returns its address."""
        namespace = f"node{number}"
        _ip("netns", "add", namespace)
        _ip("link", "add", f"to{number}", "type", "veth", "peer", "name", "eth0", "netns", namespace)
        _ip("link", "set", f"to{number}", "master", "clients", "up")
        _ip("-n", namespace, "addr", "add", f"{SUBNET}.{number}/24", "dev", "eth0")
        _ip("-n", namespace, "link", "set", "lo", "up")
        _ip("-n", namespace, "link", "set", "eth0", "up")
        self._numbers.add(number)
        return f"{SUBNET}.{number}"

    def remove(self, number: int) -> None:
        """Deletes the namespace of a node."""
        _ip("link", "delete", f"to{number}")
        _ip("netns", "delete", f"node{number}")
        self._numbers.remove(number)

    def prefix(self, number: int) -> list[str]:
        """Returns the arguments that run a command in the namespace of a node."""
        # Unlike `ip netns exec`, nsenter does not copy the mounts, which would keep the disks of other nodes busy.
        return ["nsenter", f"--net=/run/netns/node{number}"]

    def unplug(self, number: int) -> None:
        """Disconnects a node from all other nodes and from clients."""
        _ip("link", "set", f"to{number}", "down")

    def block(self, source: int, target: int) -> None:
        """Drops every packet from `source` to `target`."""
        # Frames for an unused hardware address vanish without an error, as on a broken link.
        unused = ("lladdr", "02:00:00:00:00:01", "dev", "eth0", "nud", "permanent")
        _ip("-n", f"node{source}", "neighbour", "replace", f"{SUBNET}.{target}", *unused)
        self._blocked.add((source, target))

    def link_ports(self, source: int, target: int) -> set[int]:
        """Returns the local ports of the TCP connections of `source` with `target`."""
        command = [*self.prefix(source), "ss", "-Htn", "state", "established", "dst", f"{SUBNET}.{target}"]
        lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()
        return {int(line.split()[2].rpartition(":")[2]) for line in lines}

    def block_port(self, source: int, port: int) -> None:
        """Drops every packet from `source` to this TCP port, as a firewall that has forgotten one connection does."""
        _ip("-n", f"node{source}", "rule", "add", "ipproto", "tcp", "dport", port, "blackhole")

    def heal(self) -> None:
        """Undoes `unplug` and `block`."""
        for source, target in self._blocked:
            _ip("-n", f"node{source}", "neighbour", "delete", f"{SUBNET}.{target}", "dev", "eth0")
        self._blocked.clear()
        for number in self._numbers:
            _ip("link", "set", f"to{number}", "up")

    def close(self) -> None:
        """Deletes all namespaces and the bridge."""
        for number in list(self._numbers):
            self.remove(number)
        _ip("link", "delete", "clients")
