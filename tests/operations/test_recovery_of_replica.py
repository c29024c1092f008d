"""Point-in-time recovery of a replica of Redis."""

from datetime import datetime, timedelta

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.primary import Primary, catch_up, follow
from tests.operations.recovery import mark, restored, server_time, wait_for_base, wait_until_archived

pytestmark = pytest.mark.long


def test_recovery_to_a_time_promotes_the_replica(start_server, tmp_path):
    primary = start_server(kind=Primary)
    primary.call("SET", "theirs", 1)
    target = tmp_path / "backups"
    server = start_server("--archive-interval 1 --archive", target)
    follow(server, primary)
    wait_for_base(server)
    time = mark(server)
    # A replica journals the time only every 100 ms.
    later = datetime.fromisoformat(time) + timedelta(milliseconds=200)
    wait_until(lambda: later < server_time(server), "the next write gets a later time")
    primary.call("FLUSHALL")
    catch_up(server, primary)
    wait_until_archived(server)
    assert server.stop() == 0
    assert run_larder("restore", target, "--data-dir", tmp_path / "checked", "--until", time).returncode == 0
    assert (tmp_path / "checked" / "RECOVERED").exists()
    assert run_larder("check", "--data-dir", tmp_path / "checked").returncode == 0
    with restored(target, "--until", time) as copy:
        assert (copy.call("ROLE")[0], copy.call("INCR", "theirs")) == (b"master", 2)
        assert not (copy.dir / "RECOVERED").exists()
