"""The harness must not hide failures."""

import subprocess
import sys
import threading

import pytest

from tests.harness import ROOT, free_port, run_threads, wait_until


def test_run_threads_raises_while_another_thread_still_runs():
    release = threading.Event()
    with pytest.raises(ZeroDivisionError):
        run_threads(release.wait, lambda: 1 / 0)
    release.set()


def test_wait_until_reports_the_last_result():
    with pytest.raises(AssertionError, match=r"a quotient.*ZeroDivisionError"):
        wait_until(lambda: 1 / 0, "a quotient", timeout=0, ignore=ZeroDivisionError)


def test_a_port_is_not_given_to_two_processes():
    ours = {free_port() for _ in range(500)}
    program = "from tests.harness import free_port; print(*(free_port() for _ in range(500)))"
    theirs = set(map(int, subprocess.check_output([sys.executable, "-c", program], cwd=ROOT).split()))
    assert len(ours | theirs) == 1000
