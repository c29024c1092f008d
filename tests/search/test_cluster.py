"""Search on followers, in spread databases, on a standby, and after the upgrade of a cluster."""

import random

import pytest

from tests.harness import Cluster, Server, wait_until
from tests.harness.features import start_forwarding_cluster, upgrade, wait_until_upgraded
from tests.harness.shards import detach, spread, stabilize
from tests.operations.backups import take_backup
from tests.operations.recovery import restored
from tests.operations.sites import archiving, catch_up, new_standby, promote
from tests.search.client import count, error, keys, names, pairs, run, search, vector

pytestmark = pytest.mark.long

FEW_FILES = "--partitions 4"
CREATE = (
    "FT.CREATE idx PREFIX 1 doc: SCHEMA text TEXT t TAG n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2"
)
DOCUMENT_COUNT = 120
MAIN, DETACHED, SPREAD, SCRATCH = range(4)
# Their replies do not depend on the number of shards. The bytes of "AA" are a vector.
QUERIES = [
    "FT.SEARCH alias * LIMIT 0 1000",
    "FT.SEARCH idx 'cat | dog' WITHSCORES NOCONTENT LIMIT 5 20",
    "FT.SEARCH idx 'ca* -fox' WITHSCORES SCORER TFIDF RETURN 1 text HIGHLIGHT",
    "FT.SEARCH idx @t:{t1|t2} SORTBY n DESC WITHSORTKEYS LIMIT 7 9",
    "FT.SEARCH idx '@n:[2 5]' SORTBY text NOCONTENT",
    "FT.SEARCH idx cat LIMIT 0 0",
    "FT.SEARCH idx '(cat)=>[KNN 7 @v $q AS d]' PARAMS 2 q AA RETURN 1 d LIMIT 2 10 DIALECT 2",
    "FT.AGGREGATE idx * GROUPBY 1 @t REDUCE AVG 1 @n REDUCE COUNT_DISTINCT 1 @text SORTBY 1 @t",
    "FT.AGGREGATE idx dog ADDSCORES LOAD 1 @__key SORTBY 2 @__score DESC LIMIT 3 5",
    "FT.TAGVALS idx t",
    "FT.EXPLAIN idx 'cat dog'",
    "FT._LIST",
]


def populate(client):
    """Creates the index, and the same documents each time."""
    run(client, CREATE)
    run(client, "FT.ALIASADD alias idx")
    draw = random.Random(1)
    for n in range(DOCUMENT_COUNT):
        text = " ".join(draw.choices(["cat", "car", "dog", "fox", "owl"], k=draw.randint(1, 8)))
        point = vector(draw.randrange(256), draw.randrange(256), code="B")
        run(client, f"HSET doc:{n} t t{n % 5} n {n % 11} text", text, "v", point)


def answers(client):
    return {query: run(client, query) for query in QUERIES}


def connect(node, db):
    client = node.connect()
    run(client, f"SELECT {db}")
    return client


def wait_for_follower(client, expected):
    wait_until(lambda: client.call("FT.SEARCH", "idx", "*", "LIMIT", 0, 0) == [expected], "the follower catches up")


@pytest.fixture(scope="module")
def expected():
    """The answers of a single node."""
    with Server(FEW_FILES) as server:
        server.start()
        with server.connect() as client:
            populate(client)
            return answers(client)


@pytest.fixture(scope="module")
def sharded():
    """A cluster whose first three databases were populated before they were split. `SCRATCH` is spread and empty."""
    with Cluster(FEW_FILES) as cluster:
        for db in (MAIN, DETACHED, SPREAD):
            with connect(cluster.follower(), db) as client:
                populate(client)
        detach(cluster, DETACHED)
        spread(cluster, SPREAD, 4)
        spread(cluster, SCRATCH, 2)
        yield stabilize(cluster)


@pytest.mark.parametrize("db", [MAIN, DETACHED, SPREAD])
def test_every_node_answers_like_a_single_one(sharded, expected, db):
    for node in sharded.nodes:
        with connect(node, db) as client:
            assert answers(client) == expected
            assert pairs(run(client, "FT.INFO idx"))["num_docs"] == DOCUMENT_COUNT
            run(client, "HELLO 3")
            assert pairs(run(client, "FT.SEARCH idx *"))["total_results"] == DOCUMENT_COUNT


@pytest.mark.parametrize("db", [MAIN, DETACHED, SPREAD])
def test_a_cursor_works_through_every_node(sharded, db):
    for node in sharded.nodes:
        with connect(node, db) as client:
            (_, *rows), cursor = run(client, "FT.AGGREGATE idx * LOAD 1 @__key WITHCURSOR COUNT 50")
            while cursor:
                (_, *more), cursor = run(client, f"FT.CURSOR READ idx {cursor}")
                rows += more
        assert sorted(rows) == sorted([b"__key", b"doc:%d" % n] for n in range(DOCUMENT_COUNT))


def test_definitions_change_in_all_shards_of_a_spread_database(sharded, expected):
    with connect(sharded.nodes[0], SCRATCH) as client, connect(sharded.nodes[1], SCRATCH) as other:
        populate(client)
        assert answers(other) == expected
        assert "Index already exists" in error(other, CREATE)
        assert "at offset 4" in error(other, "FT.SEARCH idx 'cat ]'")
        run(client, "FT.ALTER idx SCHEMA ADD n AS again NUMERIC")
        assert count(other, "@again:[0 10]") == DOCUMENT_COUNT
        run(client, "FT.DROPINDEX idx DD")
        assert (names(other), other.call("DBSIZE")) == ([], 0)
        populate(client)
        run(client, "FLUSHDB")
        assert names(other) == []
        assert error(other, "FT.SEARCH alias *")


@pytest.mark.parametrize("db", [MAIN, DETACHED, SPREAD])
def test_permissions_apply_through_every_node(sharded, db):
    for user, pattern in {"allowed": "doc:*", "denied": "doc:1*"}.items():
        run(sharded.leader(), f"ACL SETUSER {user} on >secret ~{pattern} +@all")
    for node in sharded.nodes:
        with connect(node, db) as client:
            wait_until(lambda: client.call("AUTH", "denied", "secret") == b"OK", "the node has the users")
            assert error(client, "FT.SEARCH idx *").startswith("NOPERM")
            assert names(client) == []
            run(client, "AUTH allowed secret")
            assert count(client) == DOCUMENT_COUNT


def test_a_backup_of_shards_has_the_definitions(sharded, expected, tmp_path):
    with restored(take_backup(sharded.follower(), tmp_path)) as server:
        for db in (MAIN, DETACHED, SPREAD):
            with connect(server, db) as client:
                wait_until(lambda: client.call("DBSIZE") == DOCUMENT_COUNT, "the shards serve")
                assert answers(client) == expected


def test_a_follower_keeps_its_own_index(start_cluster, expected):
    cluster = start_cluster(FEW_FILES)
    leader, follower = cluster.leader(), cluster.follower()
    populate(leader)
    with follower.connect() as client:
        run(client, "READONLY")
        wait_for_follower(client, DOCUMENT_COUNT)
        assert answers(client) == expected
        run(leader, "DEL doc:0")
        wait_for_follower(client, DOCUMENT_COUNT - 1)
        # Only the follower's own index can answer now.
        leader.pause()
        assert count(client) == DOCUMENT_COUNT - 1
        leader.resume()
        run(leader, "FT.DROPINDEX idx")
        wait_until(lambda: names(client) == [], "the follower drops the index")
    wait_until(lambda: leader.cli("verify").returncode == 0, "the replicas are equal")


@pytest.mark.parametrize(
    ("db", "filler_mib"), [(MAIN, 0), (DETACHED, 0), (MAIN, 150)], ids=["main", "shard", "killed"]
)
def test_a_restarted_follower_is_not_ready_before_its_index_is_built(start_cluster, db, filler_mib):
    """Otherwise the next step of a rolling restart could make it the leader, and searches would wait."""
    cluster, document_count = start_cluster(FEW_FILES, "--maxmemory 64mb"), 2000
    detach(cluster, DETACHED)
    # A thousand different words take much longer to index than to load.
    text = " ".join(f"word{n}" for n in range(1000))
    with connect(cluster.leader(), db) as client:
        writes = [("HSET", f"doc:{n}", "text", text) for n in range(document_count)]
        assert client.pipeline(writes) == [1] * document_count
        for n in range(filler_mib):
            assert client.pipeline([("SET", f"{n}:{part}", "x" * 1024) for part in range(1024)]) == [b"OK"] * 1024
        # After a kill, the follower meets the definition only at the end of its log.
        run(client, CREATE)
    follower = stabilize(cluster).follower()
    follower.restart(kill=filler_mib != 0)
    wait_until(follower.is_ready, "it is ready")
    with connect(follower, db) as client:
        run(client, "READONLY")
        info = pairs(run(client, "FT.INFO idx"))
    assert (info["indexing"], info["num_docs"]) == (0, document_count)


def test_a_new_member_gets_the_definitions_with_its_snapshot(start_cluster, expected):
    cluster = start_cluster(FEW_FILES, size=1)
    populate(cluster.leader())
    run(cluster.leader(), "SAVE")
    member = cluster.add()
    cluster.make_leader(member)
    assert answers(member) == expected


def test_a_standby_follows_definitions_and_documents(start_server, expected, tmp_path):
    primary = start_server(*archiving(tmp_path), FEW_FILES)
    run(primary, "FT.CREATE early SCHEMA n NUMERIC")
    with new_standby(tmp_path) as standby:
        standby.start()
        catch_up(standby, primary)
        assert names(standby) == ["early"]
        populate(primary)
        run(primary, "FT.DROPINDEX early")
        catch_up(standby, primary)
        assert answers(standby) == expected
        assert error(standby, "FT.DROPINDEX idx").startswith("READONLY")
        standby.restart(kill=True)
        promote(standby)
        assert answers(standby) == expected
        run(standby, "HSET doc:new text promoted")
        assert keys(standby, "promoted") == ["doc:new"]


def test_indexes_wait_for_the_upgrade_of_a_cluster(start_cluster):
    cluster = start_forwarding_cluster(start_cluster, FEW_FILES)
    run(cluster.leader(), "HSET doc:1 text cat")
    for node in cluster.nodes:
        assert "larder cluster upgrade" in error(node, CREATE)
        assert names(node) == []
    upgrade(cluster.leader())
    wait_until_upgraded(*cluster.nodes)
    run(cluster.follower(), CREATE)
    for node in cluster.nodes:
        assert search(node, "cat") == [1, b"doc:1", [b"text", b"cat"]]


def test_a_transaction_searches_all_shards_of_a_spread_database(sharded):
    with connect(sharded.follower(), SPREAD) as client:
        (_, first), cursor = run(client, "FT.AGGREGATE idx * LOAD 1 @__key WITHCURSOR COUNT 1")
        dog_count = count(client, "dog")
        for command in (
            "MULTI",
            "HSET doc:new text dog t fresh",
            "FT.SEARCH idx dog NOCONTENT LIMIT 0 1",
            "FT.AGGREGATE idx * GROUPBY 0 REDUCE COUNT 0 AS total",
            "FT.TAGVALS idx t",
            "FT.INFO idx",
            f"FT.CURSOR READ idx {cursor} COUNT 1000",
            "FT.SEARCH idx ]",
            "DEL doc:new",
        ):
            run(client, command)
        _, found, groups, tags, info, ((_, *rest), cursor), mistake, _ = client.call("EXEC")
        assert found[0] == dog_count + 1
        assert groups == [1, [b"total", b"%d" % (DOCUMENT_COUNT + 1)]]
        assert sorted(tags) == [b"fresh", b"t0", b"t1", b"t2", b"t3", b"t4"]
        assert pairs(info)["num_docs"] == DOCUMENT_COUNT + 1
        assert (len([first, *rest]), cursor) == (DOCUMENT_COUNT, 0)
        assert "at offset 0" in str(mistake)
