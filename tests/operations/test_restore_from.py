"""`restore-from` restores a server or a cluster that starts empty, and otherwise does nothing."""

import shutil

import pytest

from tests.harness import Cluster, Server, ServerDied, wait_until
from tests.harness.shards import spread
from tests.operations.backups import flip_bit, take_backup, write_keys
from tests.operations.recovery import wait_until_archived
from tests.operations.sites import OFTEN, Orders

long = pytest.mark.long


def lose_disk(server):
    server.kill()
    shutil.rmtree(server.dir)
    server.dir.mkdir()


@pytest.mark.parametrize("kind", ["segments", pytest.param("log", marks=long)])
def test_a_server_restores_only_if_it_is_empty(start_server, tmp_path, kind):
    place = tmp_path / "place"
    server = start_server(OFTEN, "--archive-format", kind, "--archive", place, "--restore-from", place, http=True)
    for count in range(1, 3):
        assert server.call("INCR", "losses") == count
        wait_until_archived(server)
        lose_disk(server)
        server.start()
    assert server.call("INCR", "losses") == 3
    server.restart(kill=True)
    assert server.call("GET", "losses") == b"3" and server.log().count("restoring the latest state") == 2


def test_without_an_archive_the_newest_backup_is_restored(start_server, tmp_path):
    server = start_server("--restore-from", tmp_path)
    assert server.call("SET", "key", "value") == b"OK"
    take_backup(server, tmp_path)
    lose_disk(server)
    server.start()
    assert server.call("GET", "key") == b"value"


def test_the_start_fails_if_the_servers_own_archive_may_be_newer(start_server, tmp_path):
    first, own, empty = (tmp_path / name for name in ("first", "own", "empty"))
    take_backup(start_server(), first)
    server = start_server(OFTEN, "--restore-from", first, "--archive", own, http=True)
    assert server.call("SET", "later", "value") == b"OK"
    wait_until_archived(server)
    server.kill()
    empty.mkdir()
    for place in (first, empty):
        with pytest.raises(ServerDied, match="may have later writes"):
            start_server("--restore-from", place, "--archive", own)
    places = ["--archive", own, "--backup-dir", first, "--backup-schedule @daily"]
    with pytest.raises(ServerDied, match=f"{own}, which has one already"):
        start_server("--restore-from", first, *places)
    assert start_server("--restore-from", own, *places).call("GET", "later") == b"value"


def test_the_start_fails_if_the_place_is_missing_or_damaged(start_server, tmp_path):
    place = tmp_path / "place"
    server = start_server("--restore-from", place, start=False)
    with pytest.raises(ServerDied, match="nothing was restored"):
        server.start()
    backup = take_backup(start_server(), place)
    flip_bit(next(backup.glob("journal/*")))
    with pytest.raises(ServerDied, match=r"(?s)status 6.*nothing was restored"):
        server.start()
    assert not (server.dir / "MANIFEST").exists()


@long
def test_the_start_fails_if_an_empty_history_follows_one_with_data(start_server, tmp_path):
    server = start_server(OFTEN, "--archive", tmp_path)
    write_keys(server, "key", 10)
    wait_until_archived(server)
    lose_disk(server)
    server.start()
    wait_until_archived(server)
    lose_disk(server)
    server.flags += ["--restore-from", str(tmp_path)]
    with pytest.raises(ServerDied, match="--history"):
        server.start()


@long
def test_a_cluster_restores_only_if_all_its_nodes_are_empty(tmp_path):
    with Cluster(OFTEN, "--partitions 4 --archive", tmp_path, "--restore-from", tmp_path, peers=True) as cluster:
        spread(cluster, 0, 2)
        with Orders(cluster.leader()) as orders:
            orders.await_progress()
        wait_until_archived(cluster.leader())
        cluster.allow_elections()
        # This one would restore.
        first = min(cluster.nodes, key=lambda node: node.cluster_port)
        for node in cluster.nodes:
            node.kill()
        shutil.rmtree(first.dir)
        first.spawn()
        wait_until(lambda: 1 < first.log().count("no answer from"), "the empty node waits")
        for node in cluster.nodes:
            if node is not first:
                node.start()
        cluster.wait_until_whole()
        assert "restoring" not in first.log()

        for node in cluster.nodes:
            lose_disk(node)
        for node in cluster.nodes:
            node.spawn()
        cluster.wait_until_whole()
        assert [node for node in cluster.nodes if "restoring" in node.log()] == [first]
        assert {orders.check(node) for node in cluster.nodes} == {len(orders.times_ms)}


@pytest.mark.long
def test_a_member_that_knows_no_peers_does_not_restore(start_server, tmp_path):
    first = start_server("--restore-from", tmp_path, ports=["cluster"])
    assert first.call("SET", "key", "value") == b"OK"
    take_backup(first, tmp_path)
    with (
        Server("--restore-from", tmp_path, ports=["cluster"]) as wiped,
        pytest.raises(ServerDied, match="cluster-peers"),
    ):
        wiped.start()
