"""The audit at the end of the day. It tolerates nothing: no loss, no repetition, and no error in an application."""

from collections.abc import Iterator

from tests.applications.day.applications import Application
from tests.applications.day.operator import Backup
from tests.applications.day.site import Site
from tests.harness import LARDER, Server, wait_until
from tests.harness.programs import run_program

EXAMPLE_COUNT_MAX = 5


def audit(site: Site, applications: list[Application], backups: list[Backup]) -> list[str]:
    """Prints the figures of each application, and returns the problems."""
    problems: list[str] = []
    print(f"{'application':16} {'steps':>6} {'large':>6} {'expected':>9} {'found':>9} {'errors':>7}  longest step")
    for application in applications:
        problems += (f"{application.name}: {problem}" for problem in _audit_application(application))
    for backup in backups:
        problems += (f"{backup.place.name}: {problem}" for problem in _audit_backup(backup))
    # This fails unless all members have the same data.
    site.tool("cluster", "verify")
    return problems


def _audit_application(application: Application) -> Iterator[str]:
    expected, found = application.expected, application.find()
    print(
        f"{application.name:16} {application.step_count:6} {application.large_count:6} {expected.total():9}"
        f" {found.total():9} {len(application.errors):7}  {application.step_seconds_max:.1f} s",
        flush=True,
    )
    for what, items in (("missing", expected - found), ("surplus", found - expected)):
        if items:
            yield f"{items.total()} {what}, such as {dict(items.most_common(EXAMPLE_COUNT_MAX))}"
    yield from application.errors[:EXAMPLE_COUNT_MAX]


def _audit_backup(backup: Backup) -> Iterator[str]:
    """Restores a backup, and checks that each counter has a value from the time of the backup."""
    with Server(password=backup.password) as server:
        run_program(LARDER, "restore", backup.place, "--data-dir", server.dir)
        server.start()
        wait_until(lambda: isinstance(server.call("DBSIZE"), int), "the restored server has a leader")
        for key, latest in backup.after.items():
            if not backup.before[key] <= (value := int(server.call("GET", key) or 0)) <= latest:
                yield f"{key} is {value}, and not from {backup.before[key]} to {latest}"
