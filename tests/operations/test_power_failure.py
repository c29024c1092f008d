"""A single node does not use the versions and job IDs of lost writes again."""

import shutil

from tests.harness.clock import Clock

YEAR_SECONDS = 365 * 86_400


def test_ids_of_lost_writes_are_not_used_after_the_machine_has_restarted(start_server, tmp_path):
    server = start_server("--partitions 1")
    assert server.call("SET", "kept", 1) == b"OK"
    server.restart(kill=True)
    assert server.call("SET", "kept", 2) == b"OK"
    kept = server.call("GETVER", "kept")
    assert kept[1] < 1000, "a restart of the process skips nothing"
    server.kill()
    shutil.copytree(server.dir, tmp_path / "synced")
    server.start()
    lost_job = server.call("ADDJOB", "orders", "lost", 0)
    server.kill()
    shutil.rmtree(server.dir)
    shutil.copytree(tmp_path / "synced", server.dir)
    # The uptime stays, so the machine seems to have started after the last write.
    Clock(server).shift(10 * YEAR_SECONDS)
    server.start()
    new_job = server.call("ADDJOB", "orders", "new", 0)
    assert (server.call("ACKJOB", lost_job), server.call("QLEN", "orders")) == (0, 1)
    server.restart(kill=True)
    assert (server.call("ACKJOB", new_job), server.call("GETVER", "kept")) == (1, kept)
