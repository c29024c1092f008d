"""The tests that CI does not run, and a pytest plugin that fails every other skipped test.

The plugin acts if `LARDER_STRICT_SKIPS` is set, as in `.ci/common`. An expected failure (`xfail`) counts as a skip.
"""

import fnmatch
import os
import re
import shutil
from collections.abc import Generator
from typing import NamedTuple, TypeVar

import pytest

from tests.harness.network import in_namespace

STRICT = "LARDER_STRICT_SKIPS"
Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


class NotRun(NamedTuple):
    """Tests that may be skipped, because CI cannot provide what they need."""

    needs: str
    # A regular expression for the reason of the skip, and shell patterns for the IDs of the tests below `tests/`.
    reason: str
    tests: tuple[str, ...]
    applies: bool = True


_IS_PRIVILEGED = os.geteuid() == 0 and all(os.access(device, os.W_OK) for device in ("/dev/loop-control", "/dev/fuse"))

NOT_RUN = (
    NotRun(
        "a build of release 2f690ea",
        "LARDER_2F690EA",
        (
            "amqp/test_shared_with_cache.py::test_the_directory_of_an_earlier_release_is_migrated",
            "cluster/test_clock.py::test_a_leader_ignores_a_jump_before_the_upgrade",
            "cluster/test_clock.py::test_time_runs_on_from_a_journal_that_is_ahead?old-*",
            "cluster/test_cluster_settings.py::test_members_of_mixed_releases_*",
            "cluster/test_upgrade.py::test_an_old_*",
        ),
    ),
    NotRun("a build of release fa9fc56", "(?i)FA9FC56", ("operations/test_further_features.py::*fa9fc56*",)),
    NotRun(
        "Redis 8, Valkey or MinIO, which are installed only with micromamba",
        "LARDER_TEST_PEERS|MinIO",
        ("operations/*", "replica/*", "resp/test_redis8_commands.py::*", "resp/test_cold_commands.py::*", "s3/*"),
        applies=not shutil.which("micromamba"),
    ),
    NotRun(
        "RabbitMQ 4, which is installed only with micromamba",
        "LARDER_TEST_RABBITMQ",
        ("differential/test_rabbitmq_permissions.py::*", "differential/test_rabbitmq_migration.py::*"),
        applies=not shutil.which("micromamba"),
    ),
    NotRun(
        "actionlint, which is installed only with micromamba",
        "actionlint",
        ("operations/test_install.py::test_the_workflow_is_valid*",),
        applies=not shutil.which("micromamba"),
    ),
    NotRun(
        "mdBook, which is installed only with micromamba",
        "mdbook",
        ("operations/test_book.py::*",),
        applies=not shutil.which("micromamba"),
    ),
    NotRun(
        "Helm, which is installed only with micromamba",
        "helm",
        ("operations/test_chart.py::*", "operations/test_containers.py::test_the_chart_*"),
        applies=not shutil.which("micromamba"),
    ),
    NotRun("a kernel with btrfs", "kernel lacks btrfs", ("crash/test_copy_on_write.py::*",)),
    NotRun(
        "root on a machine with loop devices and FUSE",
        r"\broot\b|loop devices|FUSE|namespace|open files|separate file system",
        ("*",),
        applies=not _IS_PRIVILEGED,
    ),
)


def find_entry(test_id: str, reason: str) -> NotRun | None:
    """Returns the entry that allows this skip."""
    for entry in NOT_RUN:
        is_listed = any(fnmatch.fnmatchcase(test_id, f"tests/{pattern}") for pattern in entry.tests)
        if entry.applies and is_listed and re.search(entry.reason, reason):
            return entry
    return None


def _is_strict() -> bool:
    # The parent of a test with the marker `netns` repeats the skip of its child, and sees the real machine.
    return STRICT in os.environ and not in_namespace()


def _reason(report: Report) -> str:
    return report.longrepr[2] if isinstance(report.longrepr, tuple) else "an expected failure"


def _judge(report: Report) -> Report:
    if report.skipped and _is_strict() and not find_entry(report.nodeid, _reason(report)):
        report.longrepr = f"{_reason(report)}; tests/harness/skips.py does not allow this skip"
        report.outcome = "failed"
        # pytest does not count a failure that has this attribute.
        vars(report).pop("wasxfail", None)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _judge((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _judge((yield))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if _is_strict():
        for report in terminalreporter.getreports("skipped"):
            if entry := find_entry(report.nodeid, _reason(report)):
                terminalreporter.write_line(f"NOT RUN {report.nodeid}: needs {entry.needs}")
