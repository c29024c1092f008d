"""Random queries give the results of brute force, whatever happens to the documents and the servers."""

import random

import pytest

from tests.harness import Background, wait_until
from tests.harness.shards import detach, spread, stabilize
from tests.search.client import fill, run
from tests.search.model import Model

FEW_FILES = "--partitions 4"


@pytest.mark.parametrize("step_count", [200, pytest.param(3000, marks=pytest.mark.long)])
def test_writes_aborts_and_expiry(start_server, step_count):
    with start_server(FEW_FILES).connect() as client:
        model = Model(client)
        for is_active in (0, 1):
            run(client, f"DEBUG SET-ACTIVE-EXPIRE {is_active}")
            model.run(step_count // 2)
        assert model.found_count > step_count


@pytest.mark.parametrize("flags", ["", "--collection-page-bytes 32"], ids=["whole", "paged"])
def test_spilled_documents(start_server, flags):
    server = start_server(FEW_FILES, "--maxmemory 1", flags)
    with server.connect() as client:
        # Nothing spills from the first megabyte.
        model = Model(client, padding_bytes=20_000)
        wait_until(lambda: int(server.info("everything")["spilled_values"]) > 20, "the values spill")
        model.run(80)


@pytest.mark.long
def test_cold_keys(start_server):
    server, filler_count = start_server(FEW_FILES, "--maxmemory 1mb"), 40_000
    with server.connect() as client:
        model = Model(client, padding_bytes=400)
        fill(client, filler_count, "'n', n", prefix="filler:")
    for _ in range(3):
        run(server, "SAVE")
        server.restart()
        wait_until(lambda: int(server.info("memory")["larder_cold_keys"]) > filler_count * 0.8, "the keys are cold")
        with server.connect() as model.client:
            model.run(150)


def test_eviction(start_server):
    server = start_server(FEW_FILES, "--maxmemory-policy allkeys-random")
    with server.connect() as client:
        model = Model(client, padding_bytes=4000)
        model.check_all()
        run(client, "CONFIG SET maxmemory", int(server.info("memory")["used_memory"]) + 100_000)
        for number in range(60):
            run(client, f"SET filler:{number}", random.randbytes(4000))
        wait_until(lambda: int(server.info("stats")["evicted_keys"]) > 10, "keys are evicted")
        run(client, "CONFIG SET maxmemory 0")
        assert model.forget_evicted() > 0
        model.run(50)


@pytest.mark.crash
@pytest.mark.parametrize("kill_count", [2, pytest.param(12, marks=pytest.mark.long)])
def test_kills(start_server, kill_count):
    server = start_server(FEW_FILES)
    with server.connect() as client:
        model = Model(client)
    for kill in range(kill_count):
        with server.connect() as model.client:
            model.run(20)
            if kill % 2 == 1:
                run(server, "SAVE")
            model.run(20)
        server.restart(kill=True)
    with server.connect() as model.client:
        model.check_all()


@pytest.mark.long
@pytest.mark.elections
def test_failovers(start_cluster):
    cluster = start_cluster(FEW_FILES).prevent_elections()
    with cluster.leader().connect() as client:
        model = Model(client)
    for _ in range(3):
        with cluster.follower().connect() as model.client:
            model.run(60)
        leader = cluster.leader()
        cluster.allow_elections()
        leader.kill()
        cluster.wait_until_serving()
        cluster.prevent_elections()
        with cluster.leader().connect() as model.client:
            model.run(60)
        leader.start()
        cluster.wait_until_serving()


@pytest.mark.long
def test_splits(start_cluster):
    cluster = start_cluster(FEW_FILES)
    with cluster.follower().connect() as client:
        model = Model(client, db_count=1)
        for split in (lambda: detach(cluster, 0), lambda: spread(cluster, 0, 2), lambda: spread(cluster, 0, 4)):
            splitting = Background(split)
            while not splitting.done():
                model.run(10)
            stabilize(cluster)
            model.run(100)
