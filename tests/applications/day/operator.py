"""The operator, who does each task as the manual describes it. The tools connect through the balancer."""

import dataclasses
import random
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.applications.day.applications import Applications, Counters
from tests.applications.day.site import USER, Login, Site
from tests.harness import wait_until
from tests.harness.catalog import accepts

DELAY_SECONDS_MAX = 1.0


@dataclasses.dataclass
class Backup:
    """A backup, with the counters that had been sent before it began, and when it had ended."""

    place: Path
    password: str | None
    before: Counter[str]
    after: Counter[str]


class Operator:
    """Does the tasks of one day. To add a task, write a method and list it in `TASKS`."""

    def __init__(self, site: Site, applications: Applications, chance: random.Random) -> None:
        self._site, self._cluster, self._applications, self._random = site, site.cluster, applications, chance
        self.backups: list[Backup] = []

    def work(self, names: Iterable[str], restart_count: int) -> None:
        """Does these tasks and the restarts in a random order. A restart is last, so each change must survive one."""
        restarts = [Operator.restart_nodes] * restart_count
        tasks = [*(TASKS[name] for name in names), *restarts[1:]]
        self._random.shuffle(tasks)
        for task in tasks + restarts[:1]:
            task(self)
        self._applications.await_progress()

    def _begin(self, action: str) -> None:
        """Waits until all applications work, and then for a random moment in the transfer of a large value."""
        self._applications.await_progress()
        self._applications.send_large_value()
        time.sleep(self._random.uniform(0, DELAY_SECONDS_MAX))
        print(f"{time.strftime('%H:%M:%S', time.gmtime())} {action}", flush=True)

    def restart_nodes(self) -> None:
        """Restarts each node in turn."""
        for node in self._random.sample(self._cluster.nodes, len(self._cluster.nodes)):
            self._begin(f"restart node {node.number}")
            assert node.stop() == 0, f"node {node.number} has not stopped cleanly"
            node.start()
            self._site.tool("cluster", "wait")

    def exchange_node(self) -> None:
        """Adds a node, and removes one of the others."""
        old = self._random.choice(self._cluster.nodes)
        self._begin("add a node")
        self._cluster.wait_until_joined(self._site.start_new_node())
        self._site.publish_nodes()
        self._site.tool("cluster", "wait")

        self._begin(f"remove node {old.number}")
        self._site.tool("cluster", "remove", self._cluster.member_id(old))
        old.wait()
        self._site.save_log(old)
        self._cluster.discard(old)
        self._site.publish_nodes()
        self._site.tool("cluster", "wait")

    def rotate_certificate(self) -> None:
        """Replaces the certificate of the running nodes."""
        self._begin("rotate the certificate")
        certificate = self._site.install_certificate()
        wait_until(
            lambda: all(self._site.served_certificate(node.host) == certificate for node in self._cluster.nodes),
            "all nodes serve the new certificate",
        )

    def rotate_passwords(self) -> None:
        """Replaces the secrets of the applications and of the administrator, as in the recipe."""
        self._begin("rotate the passwords")
        old, new = self._site.login, Login(self._site.login.generation + 1)
        self._site.command("ACL", "SETUSER", USER, f">{new.password}")
        self._site.command("ACCESSKEY", "ADD", USER, new.access_key, new.secret_key)
        self._site.login = new
        self._applications.redeploy()
        self._site.command("ACL", "SETUSER", USER, f"<{old.password}")
        self._site.command("ACCESSKEY", "DEL", old.access_key)

        administrator = f"administrator-{new.generation}"
        self._site.command("ACL", "SETUSER", "default", f">{administrator}")
        for node in self._cluster.nodes:
            node.password = administrator
        self._site.command("CONFIG", "SET", "requirepass", administrator)
        for node in self._cluster.nodes:
            assert not accepts(node, USER, old.password)
            assert not accepts(node, "default", f"administrator-{old.generation}")

    def back_up(self) -> None:
        """Takes a backup, which the audit restores."""
        self._begin("take a backup")
        place = self._site.home / f"backup-{len(self.backups)}"
        before = self._sent_counters()
        # After this, those increments have also been answered.
        self._applications.await_progress()
        self._site.tool("backup", place)
        self.backups.append(Backup(place, self._cluster.nodes[0].password, before, self._sent_counters()))

    def _sent_counters(self) -> Counter[str]:
        return sum((one.expected.copy() for one in self._applications.all if isinstance(one, Counters)), Counter())


TASKS: dict[str, Callable[[Operator], None]] = {
    "exchange": Operator.exchange_node,
    "certificate": Operator.rotate_certificate,
    "passwords": Operator.rotate_passwords,
    "backup": Operator.back_up,
}
