"""Two hustdb masters that replicate to each other, and a third server that only forwards requests to them."""

import contextlib
import json
import time

from tests.harness.cluster import Node, NodeGroup
from tests.harness.http import Http
from tests.harness.waiting import wait_until

FILE_COUNT = 10


class Master(Node):
    """A server with a hustdb port and an HA port."""

    @property
    def hustdb_port(self) -> int:
        return self.ports["hustdb"]

    @property
    def ha_port(self) -> int:
        return self.ports["hustdb-ha"]

    @property
    def address(self) -> str:
        """The address of this server in the hash table."""
        return f"{self.host}:{self.hustdb_port}"

    def _hustdb(self, method: str, path: str) -> bytes:
        with contextlib.closing(Http(self.hustdb_port, host=self.host)) as client:
            return client.request(method, f"/hustdb/{path}").body

    def items(self) -> list[str]:
        """Returns all items of this server with their versions, as sorted JSON texts."""
        pages = (self._hustdb("GET", f"keys?file={file}&offset=0&size=1000&noval=false") for file in range(FILE_COUNT))
        return sorted(json.dumps(item) for page in pages for item in json.loads(page))

    def states(self, masters: list["Master"]) -> list[str]:
        """Returns the state that this server reports to the other master, for each half of the table."""
        pairs = (",".join(master.address for master in order) for order in (masters, masters[::-1]))
        return [self._hustdb("POST", f"ha/hello?pair={pair}").decode() for pair in pairs]

    def binlog_length(self) -> int:
        """Returns the number of records that wait for the other master."""
        with self.connect() as connection:
            connection.call("SELECT", 2)
            return sum(connection.call("HLEN", key) for key in connection.call("KEYS", "hustdb:binlog:*"))


class Pair(NodeGroup):
    """Three running servers. The first two are the `masters`."""

    def __init__(self) -> None:
        super().__init__()
        servers = [Master(number, self.network, ports=["hustdb", "hustdb-ha"]) for number in (1, 2, 3)]
        self.nodes.extend(servers)
        self.masters = servers[:2]
        one, other = (master.address for master in self.masters)
        # The format of huststore's table generator.
        table = [{"item": {"key": [0, 512], "val": [one, other]}}, {"item": {"key": [512, 1024], "val": [other, one]}}]
        try:
            for server in servers:
                path = server.home / "table.json"
                path.write_text(json.dumps({"table": table}))
                server.flags += ["--hustdb-ha-table", str(path)]
                if server in self.masters:
                    server.flags += ["--hustdb-ha-address", server.address]
                server.start()
            # Until then, a master only logs its writes for the other one.
            wait_until(
                lambda: all("peer is in sync" in master.log() for master in self.masters), "the masters are in sync"
            )
        except BaseException:
            self.close()
            raise

    def wait_until_equal(self) -> tuple[list[str], float]:
        """Waits until both masters have the same items. Returns the items and the seconds that took."""
        begun = time.monotonic()
        found: list[list[str]] = []

        def are_equal() -> bool:
            found[:] = [master.items() for master in self.masters]
            return found[0] == found[1] and not any(master.binlog_length() for master in self.masters)

        try:
            wait_until(are_equal, "both masters have the same items", timeout=30)
        except AssertionError as error:
            differing = sorted(set(found[0]) ^ set(found[1]))
            lengths = [master.binlog_length() for master in self.masters]
            states = [master.states(self.masters) for master in self.masters]
            details = f"{len(differing)} differ: {differing[:6]}; binlog lengths {lengths}; {states}"
            raise AssertionError(f"{error}; {details}") from error
        return found[0], time.monotonic() - begun
