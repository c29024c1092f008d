"""A pytest plugin that reports failed tests: their output, their logs, and a list for `cargo xtask`.

With `--failures-dir DIR`, each failed test gets a line in `DIR/failed.tsv`: its ID, a tab, and its error. The folder of
its file in `DIR` has its report and the logs of that file's servers.
"""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.harness import logs

REASON_LENGTH_MAX = 600
# A server refuses uploads that would leave less than 1 GiB, and a follower forwards them if it has less than 6 GiB.
FREE_BYTES_MIN = 8 << 30


def _failures_dir(config: pytest.Config) -> Path | None:
    # Each worker of a parallel run has the option, too.
    named = None if hasattr(config, "workerinput") else config.getoption("--failures-dir")
    return Path(named) if named else None


def disk_warning() -> str | None:
    """Returns a warning if the servers under test lack disk space."""
    directory = tempfile.gettempdir()
    free_bytes = shutil.disk_usage(directory).free
    if free_bytes >= FREE_BYTES_MIN:
        return None
    return (
        f"{directory} has only {free_bytes >> 20} MiB free, and the tests of blobs need {FREE_BYTES_MIN >> 30} GiB"
        " because of blob-free-min. Free some space, or set TMPDIR."
    )


def pytest_configure(config: pytest.Config) -> None:
    if _failures_dir(config):
        saved = os.environ[logs.DIRECTORY] = tempfile.mkdtemp(prefix="larder-logs-")
        config.add_cleanup(lambda: shutil.rmtree(saved, ignore_errors=True))


def pytest_report_header() -> list[str]:
    warning = disk_warning()
    return [f"WARNING: {warning}"] if warning else []


def _reason(report: pytest.TestReport) -> str:
    errors = [line.removeprefix("E") for line in report.longreprtext.splitlines() if line.startswith("E ")]
    return " ".join(" ".join(errors or [report.longreprtext]).split())[:REASON_LENGTH_MAX]


def _keep(report: pytest.TestReport, directory: Path, warning: str | None) -> None:
    folder = directory / logs.folder_of(report.nodeid)
    folder.mkdir(parents=True, exist_ok=True)
    if (saved := Path(os.environ[logs.DIRECTORY], folder.name)).is_dir():
        shutil.copytree(saved, folder, dirs_exist_ok=True)
        shutil.rmtree(saved)
    parts = [report.longreprtext, *(f"--- {title}\n{text}" for title, text in report.sections)]
    (folder / f"{logs.file_name(report.nodeid)}-{report.when}.txt").write_text("\n".join(parts), errors="replace")
    with open(directory / "failed.tsv", "a", encoding="utf-8", errors="replace") as listed:
        print(report.nodeid, _reason(report) + (f" ({warning})" if warning else ""), sep="\t", file=listed)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the output of the failed tests after all tracebacks, so that long server logs do not hide a failure."""
    failed = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
    failed_ids = {report.nodeid for report in failed}
    # The report of the teardown has the output of all phases.
    for report in [*terminalreporter.getreports(""), *terminalreporter.getreports("error")]:
        if report.nodeid in failed_ids and report.when in ("teardown", "collect"):
            for title, text in report.sections:
                terminalreporter.write_sep("-", f"{report.nodeid}: {title}")
                terminalreporter.write_line(text)
    warning = disk_warning()
    if failed and warning:
        terminalreporter.write_line(f"WARNING: {warning}")
    if directory := _failures_dir(terminalreporter.config):
        for report in failed:
            _keep(report, directory, warning)
