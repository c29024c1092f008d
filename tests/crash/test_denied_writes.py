"""The negative control for all crash tests: a test that passes without one acknowledged write proves nothing."""

import subprocess
import sys
import xml.etree.ElementTree

import pytest

from tests.harness import ROOT

pytestmark = pytest.mark.long

# A test must fail on the refusal. These messages come from `wait_until`, pytest-timeout and broken test modules.
SLOW_FAILURES = ("timed out after", "Timeout (>", "collection failure")


@pytest.mark.timeout(900)
def test_every_crash_test_fails_if_the_server_refuses_all_writes(tmp_path):
    report = tmp_path / "report.xml"
    options = [
        "-m",
        "crash and not slow",
        "--deny-writes",
        "--tb=line",
        "-p",
        "no:cacheprovider",
        f"--junit-xml={report}",
    ]
    subprocess.run([sys.executable, "-m", "pytest", *options], cwd=ROOT, check=False)
    failed, problems = set(), {}
    for case in xml.etree.ElementTree.parse(report).iter("testcase"):
        name = f"{case.get('classname')}.{case.get('name')}"
        messages = [part.get("message", "") for part in case if part.tag in ("failure", "error")]
        if not messages and case.find("skipped") is None:
            problems[name] = "passed"
        elif any(text in message for message in messages for text in SLOW_FAILURES):
            problems[name] = messages
        elif messages:
            failed.add(name)
    assert not problems, "\n".join(f"{name}: {problem}" for name, problem in problems.items())
    assert "tests.crash.test_server.test_no_acknowledged_write_is_lost" in failed
