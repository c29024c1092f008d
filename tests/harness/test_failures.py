"""What a failed test leaves for the person who must find its cause."""

import os
import shutil
import subprocess
import sys
from types import SimpleNamespace

from tests.harness import LARDER, ROOT, failures

SAMPLE = """
def test_passes(server):
    pass

def test_fails(server):
    assert server.call("PING") == b"PANG"
"""

SAMPLE_WITH_FIXTURES = """
import pytest
from tests.harness import Cluster, Server

@pytest.fixture
def own_servers():
    with Server() as server, Cluster(size=1):
        server.start()
        yield

def test_fails(own_servers):
    assert False
"""


def run_pytest(directory, *flags):
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-p", "no:cacheprovider", *flags]
    env = os.environ | {"PYTHONPATH": str(ROOT), "LARDER_BIN": str(LARDER), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)


def test_a_failed_test_is_listed_and_keeps_the_log_of_its_server(tmp_path):
    (tmp_path / "test_failing.py").write_text(SAMPLE)
    (tmp_path / "test_passing.py").write_text(SAMPLE.replace("PANG", "PONG"))
    kept = tmp_path / "kept"
    ran = run_pytest(tmp_path, "--failures-dir", kept)
    assert "1 failed, 3 passed" in ran.stdout, ran.stdout + ran.stderr

    assert sorted(path.name for path in kept.iterdir()) == ["failed.tsv", "test_failing"]
    (line,) = (kept / "failed.tsv").read_text().splitlines()
    assert line.startswith("test_failing.py::test_fails\t") and "PANG" in line
    assert "PANG" in (kept / "test_failing/test_fails-call.txt").read_text()
    (log,) = kept.glob("test_failing/test_fails-*.log")
    assert log.stem.removeprefix("test_fails-") in log.read_text(), "the log names the server's port"


def test_the_report_shows_the_logs_of_servers_that_a_fixture_has_started(tmp_path):
    (tmp_path / "test_failing.py").write_text(SAMPLE_WITH_FIXTURES)
    report = run_pytest(tmp_path).stdout
    assert "1 failed" in report and "log of the server on port" in report and "log of node" in report, report


def test_a_lack_of_disk_space_is_named(monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=900 << 20))
    assert "only 900 MiB free" in failures.disk_warning()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=failures.FREE_BYTES_MIN))
    assert failures.disk_warning() is None
