"""A write at the level ALL is on the leader's disk, too, although the other voters can commit it without the leader."""

import shutil
import subprocess

import pytest

from tests.harness import wait_until
from tests.harness.files import of_threads

pytestmark = [pytest.mark.long, pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")]

STALL_SYNCS = "strace -f -qq -o /dev/null -e trace=fdatasync,fsync -e inject=fdatasync,fsync:delay_enter=600s -p"


def test_level_all_waits_for_the_disk_of_the_leader(start_cluster):
    leader = start_cluster().leader()

    def write():
        return leader.call("LEVEL", "ALL", "SET", "key", 1)

    def is_traced():
        return all("TracerPid:\t0" not in status for status in of_threads(leader.pid, "status"))

    wait_until(lambda: write() == b"OK", "all members have it")
    with subprocess.Popen([*STALL_SYNCS.split(), str(leader.pid)]) as tracer:
        try:
            wait_until(is_traced, "all threads are traced")
            assert str(write()).startswith("NOREPLICAS")
        finally:
            tracer.kill()
    wait_until(lambda: write() == b"OK", "the leader syncs again")
