"""The harness must not hide failures."""

import contextlib
import os
import socket
import subprocess
import sys
import threading

import pytest

from tests.harness import ROOT, Connection, Refused, free_port, run_threads, wait_until
from tests.harness.amqp import CHANNEL_OPEN, CHANNEL_OPEN_OK, Wire, short
from tests.harness.broker import Broker
from tests.harness.skips import STRICT, find_entry


def test_run_threads_raises_while_another_thread_still_runs():
    release = threading.Event()
    with pytest.raises(ZeroDivisionError):
        run_threads(release.wait, lambda: 1 / 0)
    release.set()


def test_wait_until_reports_the_last_result():
    with pytest.raises(AssertionError, match=r"a quotient.*ZeroDivisionError"):
        wait_until(lambda: 1 / 0, "a quotient", timeout=0, ignore=ZeroDivisionError)


def reply_to(sent):
    with socket.create_server(("127.0.0.1", 0)) as listener, Connection(listener.getsockname()[1]) as client:
        with listener.accept()[0] as peer:
            peer.sendall(sent)
        return client.read()


def test_empty_lines_may_precede_only_the_replies_to_psync():
    assert reply_to(b"\n\n+FULLRESYNC id 0\r\n") == b"FULLRESYNC id 0"
    assert reply_to(b"\n-NOMASTERLINK no snapshot\r\n") == Refused("NOMASTERLINK no snapshot")
    for other in (b"\n+OK\r\n", b"\n-ERR other\r\n"):
        with pytest.raises(ValueError, match="not RESP"):
            reply_to(other)


def test_the_raw_amqp_client_reports_why_its_connection_was_closed(start_server):
    broker = start_server(kind=Broker)
    with contextlib.closing(Wire(broker.amqp_port)) as wire, pytest.raises(ConnectionError, match="CHANNEL_ERROR"):
        # The channel is open already.
        wire.call(CHANNEL_OPEN, short(""), CHANNEL_OPEN_OK)


@pytest.mark.long
def test_a_port_is_not_given_to_two_processes():
    ours = {free_port() for _ in range(500)}
    program = "from tests.harness import free_port; print(*(free_port() for _ in range(500)))"
    theirs = set(map(int, subprocess.check_output([sys.executable, "-c", program], cwd=ROOT).split()))
    assert len(ours | theirs) == 1000


@pytest.mark.parametrize(
    "source",
    [
        "def test(): pytest.skip('no reason')",
        "@pytest.mark.skipif(True, reason='no reason')\ndef test(): pass",
        "@pytest.mark.xfail\ndef test(): 1 / 0",
        "pytest.importorskip('no_such_module')",
    ],
    ids=["skip", "skipif", "xfail", "importorskip"],
)
def test_an_unlisted_skip_fails_a_strict_run(tmp_path, source):
    (tmp_path / "test_sample.py").write_text(f"import pytest\n{source}\n")
    command = [sys.executable, "-m", "pytest", "-p", "tests.harness.skips", "-p", "no:cacheprovider", tmp_path]
    env = os.environ | {STRICT: "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    ran = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert ran.returncode != 0 and "does not allow this skip" in ran.stdout, ran.stdout


def test_a_listed_test_may_be_skipped_only_for_the_listed_reason():
    test = "tests/cluster/test_upgrade.py::test_an_old_release_refuses_an_upgraded_single_node"
    assert find_entry(test, "LARDER_2F690EA is not set")
    assert not find_entry(test, "LARDER_OLD is not set")
    assert not find_entry("tests/cluster/test_upgrade.py::test_another", "LARDER_2F690EA is not set")
