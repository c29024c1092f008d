"""The hustdb and hustcache APIs. Requests are written as in hustdb's documentation."""

import base64
import itertools
import json
import threading
import time
import zlib

import pytest

from tests.harness import Background, encode, wait_until
from tests.harness.compat import Api, request

# Smaller tables would spill without pages.
PAGED_COUNT = 6000


@pytest.fixture
def server(start_server):
    return start_server("--hustdb-binlog-interval 1", http=True, ports=["hustdb"])


@pytest.fixture
def db(server):
    return Api(server.http_port, "/hustdb/")


@pytest.fixture
def cache(server):
    return Api(server.http_port, "/hustcache/")


def test_put_get_del_and_version_conflicts(db):
    db.check("exist?key=k", 404, b"", Version="0")
    db.check("put?key=k&val=one", 200, b"", Version="1", VerError="false")
    db.check("get?key=k", 200, b"one", Version="1", Content_Type="text/plain")
    db.check("exist?key=k", 200, b"", Version="1")
    db.check("put?key=k&val=two&ver=1", 200, b"", Version="2", VerError="false")
    db.check("put?key=k&val=three&ver=1", 401, b"", Version="2", VerError="true")
    db.check("put?key=absent&val=v&ver=3", 401, b"", Version="0", VerError="false")
    db.check("del?key=absent&ver=3", 404, b"", Version="0", VerError="false")
    db.check("del?key=k&ver=1", 401, b"", Version="2", VerError="true")
    db.check("del?key=k&ver=2", 200, b"", Version="2", VerError="false")
    db.check("get?key=k", 404, b"", Version="0")
    for version in range(70):
        db.check(f"put?key=cas&val={version}&ver={version}", 200, b"", Version=str(version + 1))
        db.check("get?key=cas", 200, str(version).encode(), Version=str(version + 1))
    db.check("put?key=t&val=v&ttl=1", 200)
    db.check("put?key=long&val=v&ttl=99999999", 200)
    time.sleep(1.1)
    db.check("get?key=t", 404, b"", Version="0")
    db.check("get?key=long", 200, b"v")


def test_parameters_bodies_and_methods(db):
    db.check("put?key=b&val=query", 200, data=b"body")
    db.check("get?key=b", 200, b"body")
    db.check("put?key=b", 200, method="POST", data=b"\x00posted")
    db.check("get?key=b", 200, b"\x00posted")
    db.check("put?key=b&val=query", 404, b"", method="POST", data=b"")
    for missing in [
        "put?key=b",
        "put?val=b",
        "get",
        "get?key=",
        "get?Key=b",
        "hget?tb=t",
        "hget?key=f",
        "zadd?tb=z&key=m",
    ]:
        db.check(missing, 404, b"")
    for method in ["PUT", "DELETE", "HEAD"]:
        db.check("get?key=b", 405, b"", method=method)
    db.check("get?key=b", 405, b"", method="POST", data=b"x")
    db.check("nothing", 404, b"")
    db.check("put?key=a%20b%2Fc%3Fd&val=1+2%20", 200)
    db.check("get?key=a%20b/c?d", 200, b"1+2%20")
    db.check("get?key=a%2", 400, b"")
    db.check("put?key=x&key=last&val=v", 200)
    db.check("get?key=last", 200, b"v")
    for name in ["a-b", "a%20b", "x" * 65]:
        db.check(f"hset?tb={name}&key=f&val=v", 400, b"")
    db.check(f"hset?tb={'x' * 64}&key=f&val=v", 200)
    db.check("put?key=b&val=v&ver=4294967295", 400, b"")
    db.check("put?key=b&val=v&ver=12abc", 401, b"", VerError="true")
    large = b"0123456789" * 400_000
    db.check("put?key=large", 200, method="POST", data=large)
    db.check("get?key=large", 200, large)
    packed = db.check("get?key=large", 200, headers={"Accept-Encoding": "deflate"}, Content_Encoding="deflate")
    assert zlib.decompress(packed) == large, "the deflated value"
    db.check("get?key=large", 200, large, headers={"Accept-Encoding": "gzip, deflate"}, Content_Encoding=None)


def test_hashes_sets_and_sorted_sets(db):
    db.check("hget?tb=h&key=f", 412, b"", Version="0")
    db.check("hset?tb=h&key=f&val=5", 200, b"", Version="1", VerError="false")
    db.check("hset?tb=h&key=f", 200, b"", method="POST", data=b"7", Version="2")
    db.check("hget?tb=h&key=f", 200, b"7", Version="2")
    db.check("hexist?tb=h&key=f", 200, b"", Version="2")
    db.check("hexist?tb=h&key=g", 404, b"", Version="0")
    db.check("hincrby?tb=h&key=f&val=-9", 200, b"-2", Version="3", VerError="false")
    db.check("hincrby?tb=h&key=new&val=4", 200, b"4", Version="1")
    db.check("hset?tb=h&key=text&val=x", 200)
    db.check("hincrby?tb=h&key=text&val=1", 403, b"")
    db.check("hset?tb=h&key=f&val=1&ver=2", 401, b"", Version="3", VerError="true")
    db.check("hset?tb=h&key=none&val=1&ver=2", 401, b"", Version="0", VerError="false")
    db.check("sadd?tb=h&key=m", 412, b"")
    db.check("zscore?tb=h&key=m", 412, b"")
    db.check("hdel?tb=h&key=f&ver=2", 401, b"", Version="3", VerError="true")
    db.check("hdel?tb=h&key=f&ver=3", 200, b"", Version="3", VerError="false")
    for name in ["new", "text"]:
        db.check(f"hdel?tb=h&key={name}", 200, Version="1")
    db.check("hdel?tb=h&key=f", 412, b"")
    db.check("hget?tb=h&key=f", 412, b"", Version="0")

    db.check("sadd?tb=s&key=a%20b", 200, b"", Version="1", VerError="false")
    db.check("sismember?tb=s&key=a%20b", 200, b"", Version="1")
    db.check("sismember?tb=s", 404, b"", method="POST", data=b"a b", Version="0")
    db.check("sadd?tb=s", 200, b"", method="POST", data=b"a b", Version="1")
    db.check("sadd?tb=s", 200, b"", method="POST", data=b"a b", Version="2")
    db.check("srem?tb=s&ver=1", 401, b"", method="POST", data=b"a b", Version="2", VerError="true")
    db.check("srem?tb=s&ver=2", 200, b"", method="POST", data=b"a b", Version="2", VerError="false")
    db.check("srem?tb=s", 404, b"", method="POST", data=b"a b", Version="0")
    db.check("sadd?tb=s&key=short&ttl=1", 200)
    time.sleep(1.3)
    db.check("sismember?tb=s&key=short", 404, b"", Version="0")

    db.check("zadd?tb=z&key=m&score=10", 200, b"10", Version="1", VerError="false")
    db.check("zadd?tb=z&key=m&score=10&ver=1", 200, b"10", Version="1", VerError="false")
    db.check("zadd?tb=z&key=m&score=5&opt=1", 200, b"15", Version="2")
    db.check("zadd?tb=z&key=m&score=20&opt=-1", 200, b"-5", Version="3")
    db.check("zadd?tb=z&key=m&score=1&ver=9", 401, b"", Version="3", VerError="true")
    db.check("zadd?tb=z&score=7", 200, b"7", method="POST", data=b"a%20b")
    db.check("zscore?tb=z&key=a%2520b", 200, b"7", Version="1")
    db.check("zismember?tb=z", 200, b"", method="POST", data=b"m", Version="3")
    db.check("zscore?tb=z&key=m", 200, b"-5", Version="3")
    db.check("zrem?tb=z&key=m&ver=3", 200, b"", Version="3", VerError="false")
    db.check("zrem?tb=z&key=m", 404, b"", Version="0")
    db.check("zrem?tb=none&key=m", 412, b"")


def b64(text):
    return base64.b64encode(text.encode()).decode()


def fill_one_file(start_server, flags, count):
    """Writes `count` pairs and as many elements of each type to file 0. Returns the server, its API and all items."""
    server, names = start_server("--partitions 1", flags, http=True), [f"{number:040}" for number in range(count)]
    pairs = [word for name in names for word in (name, "v" * 200)]
    scored = [word for name in names for word in (int(name) % 3, name)]
    for command in (("MSET", *pairs), ("HSET", "h", *pairs), ("SADD", "s", *names), ("ZADD", "z", *scored)):
        server.call(*command)
    return server, Api(server.http_port, "/hustdb/"), sorted((tb, name) for tb in ("", "h", "s", "z") for name in names)


def page_tables(server):
    server.call("CONFIG", "SET", "maxmemory", 1)
    wait_until(lambda: all(server.call("MEMORY", "USAGE", tb) < 30_000 for tb in "hsz"), "the tables are paged")
    server.call("CONFIG", "SET", "maxmemory", 0)
    cursors = [int(server.call(f"{tb}SCAN", tb, 0, "COUNT", 1)[0]) for tb in "hsz"]
    assert [cursor >> 40 for cursor in cursors] == [1, 1, 1], "this bit marks a cursor of pages"


def items_of(db, query):
    items = json.loads(db.check(f"keys?file=0&noval=false&{query}", 200))
    return [(item.get("tb", ""), base64.b64decode(item["key"]).decode()) for item in items]


@pytest.mark.parametrize("is_paged", [False, True])
def test_keys_continues_after_the_previous_page(start_server, is_paged):
    server, db, expected = fill_one_file(start_server, "", PAGED_COUNT)
    if is_paged:
        page_tables(server)
    found = []
    while page := items_of(db, f"offset={len(found)}&size=700"):
        found += page
        # A listing that counted from the start would now miss an item.
        tb, name = page[-1]
        assert server.call(*{"": ["DEL"], "h": ["HDEL", tb], "s": ["SREM", tb], "z": ["ZREM", tb]}[tb], name) == 1
    assert sorted(found) == expected


@pytest.mark.parametrize("table", ["h", "s", "z"])
def test_keys_has_each_item_once_although_its_table_is_paged_meanwhile(start_server, table):
    server, db, expected = fill_one_file(start_server, "", PAGED_COUNT)
    found, is_paged = [], False
    while page := items_of(db, f"offset={len(found)}&size=300"):
        found += page
        if not is_paged and sum(tb == table for tb, _ in found) >= 600:
            page_tables(server)
            is_paged = True
    assert is_paged and sorted(found) == expected


@pytest.mark.parametrize("listing", ["hkeys?tb=h", "smembers?tb=s"])
def test_a_table_has_each_element_once_although_it_is_paged_meanwhile(start_server, listing):
    server, db, expected = fill_one_file(start_server, "", PAGED_COUNT)
    found = []
    while page := json.loads(db.check(f"{listing}&offset={len(found)}&size=300", 200)):
        found += [base64.b64decode(item["key"]).decode() for item in page]
        if len(found) == 900:
            page_tables(server)
    assert sorted(found) == [name for tb, name in expected if tb == listing[-1]]


def test_a_cursor_from_pages_misses_nothing_in_memory(start_server):
    """The table is written anew, so that it is in memory again, as it can be on the next leader."""
    server, _, expected = fill_one_file(start_server, "", PAGED_COUNT)
    fields, found, cursor = server.call("HGETALL", "h"), [], b""
    for step in itertools.count():
        status, *items = server.call("HUSTDB", "ELEMENTS", "h", "H", 0, 300, 0, 1024, "NAMES", "AFTER", cursor)
        assert status == 200
        if not items:
            break
        found, cursor = found + [item[0].decode() for item in items], items[-1][6]
        if step == 1:
            page_tables(server)
        elif step == 3:
            server.call("DEL", "h")
            server.call("HSET", "h", *fields)
    assert sorted(set(found)) == [name for tb, name in expected if tb == "h"]
    assert not set(found[:600]) & set(found[600:])


@pytest.mark.parametrize("is_paged", [False, True])
def test_keys_has_each_member_once_although_scores_change(start_server, is_paged):
    server, db, expected = fill_one_file(start_server, "", PAGED_COUNT)
    if is_paged:
        page_tables(server)
    found = []
    while page := items_of(db, f"offset={len(found)}&size=700"):
        found += page
        last = server.call("ZRANGE", "z", -50, -1)
        server.call("ZADD", "z", *(word for name in last for word in (-len(found), name)))
    assert sorted(found) == expected


@pytest.mark.long
@pytest.mark.parametrize("flags", ["", "--maxmemory 16mb"], ids=["resident", "paged"])
def test_a_large_sorted_set_is_exported_whole_and_in_order_although_scores_change(start_server, flags):
    server = start_server(flags, http=True)
    db, has_ended = Api(server.http_port, "/hustdb/"), threading.Event()
    # More than the 64 MiB that are read at one moment.
    names = [f"{number:06}".encode().ljust(2000, b"x") for number in range(36_000)]
    scores = ["-inf", -1e30, -2.5, "-0", 0, 0.1, 7, 10, "inf"]
    for first in range(0, len(names), 1000):
        pairs = zip(itertools.cycle(scores), names[first : first + 1000])
        assert server.call("ZADD", "z", *itertools.chain(*pairs)) == 1000

    def move_members():
        with server.connect() as client:
            while not has_ended.wait(0.002):
                assert client.call("ZADD", "z", -5, *client.call("ZRANGE", "z", -1, -1)) == 0

    mover = Background(move_members)
    try:
        db.check("export?tb=z", 200)
    finally:
        has_ended.set()
        mover.result()
    pages = (db.check(f"zrangebyrank?tb=z&async=true&offset={at}&size=1000", 200) for at in range(0, 37_000, 1000))
    found = [(float(item["val"]), base64.b64decode(item["key"])[:6]) for page in pages for item in json.loads(page)]
    assert len(found) == len(names)
    assert {name for _, name in found} == {name[:6] for name in names}
    assert found == sorted(found)


def test_keys_counts_for_a_client_that_deletes_items(start_server):
    server, db, expected = fill_one_file(start_server, "", 100)
    found = []
    while page := items_of(db, f"offset={len(found) // 2}&size=20"):
        found += page
        for tb, name in page[::2]:
            server.call(*{"": ["DEL"], "h": ["HDEL", tb], "s": ["SREM", tb], "z": ["ZREM", tb]}[tb], name)
    assert sorted(found) == expected


def test_an_export_is_read_in_steps_and_has_no_limit(start_server):
    _, db, expected = fill_one_file(start_server, "--maxmemory 1mb", 3000)
    db.check("export?file=0&noval=false&size=2000000", 200)
    pages = [items_of(db, f"async=true&offset={offset}&size=1000") for offset in range(0, len(expected) + 1, 1000)]
    assert sorted(item for page in pages for item in page) == expected


def test_listings_statistics_and_exports(db):
    for number in range(25):
        db.check(f"hset?tb=list&key=f{number:02}&val=v{number}", 200)
    first = db.items("hkeys?tb=list&offset=0&size=10&noval=false", 10)
    rest = db.items("hkeys?tb=list&offset=10&size=1000&noval=false", 15)
    assert {item["key"] for item in first + rest} == {b64(f"f{number:02}") for number in range(25)}, "every field once"
    assert all(list(item) == ["key", "val", "ver"] for item in first), f"the order of fields: {first[0]}"
    assert {item["val"] for item in first + rest} == {b64(f"v{number}") for number in range(25)}, "values"
    assert list(db.items("hkeys?tb=list&offset=0&size=1", 1)[0]) == ["key", "ver"], "no values unless asked for"
    halves = [
        db.items(f"hkeys?tb=list&offset=0&size=1000&start={start}&end={start + 512}", count)
        for start, count in [
            (0, sum(bucket(f"f{n:02}") < 512 for n in range(25))),
            (512, sum(bucket(f"f{n:02}") >= 512 for n in range(25))),
        ]
    ]
    assert len(halves[0]) + len(halves[1]) == 25, "buckets part the table"
    for wrong in ["size=1001", "size=-1", "size=1&start=5&end=5", "size=1&end=1025", "size=1&offset=-1"]:
        path = wrong if "offset" in wrong else f"offset=0&{wrong}"
        db.check(f"hkeys?tb=list&{path}", 400, b"")
    db.items("hkeys?tb=list&offset=100000001&size=1", 0)
    for missing in [
        "hkeys?tb=list&offset=0",
        "hkeys?tb=list&size=1",
        "keys?offset=0&size=1",
        "smembers?offset=0&size=1",
    ]:
        db.check(missing, 404, b"")
    db.check("hkeys?tb=none&offset=0&size=1", 412, b"")
    db.check("smembers?tb=list&offset=0&size=1", 412, b"")
    db.check("sadd?tb=members&key=one&ttl=1000", 200)
    member = db.items("smembers?tb=members&offset=0&size=10", 1)[0]
    assert list(member) == ["key", "ver", "ttl"] and abs(member["ttl"] - time.time() - 1000) < 10, f"a member: {member}"

    for name, score in [("c", 30), ("a", 10), ("b", 20)]:
        db.check(f"zadd?tb=ranks&key={name}&score={score}", 200)
    ranks = db.items("zrangebyrank?tb=ranks&offset=0&size=10", 3)
    assert [(item["key"], item["val"]) for item in ranks] == [(b64("a"), "10"), (b64("b"), "20"), (b64("c"), "30")], (
        ranks
    )
    assert [item["val"] for item in db.items("zrangebyrank?tb=ranks&offset=1&size=1", 1)] == ["20"], "the second"
    scored = db.items("zrangebyscore?tb=ranks&min=10&max=20&offset=0&size=10", 2)
    assert [item["val"] for item in scored] == ["10", "20"], "both bounds are included"
    db.check("zrangebyscore?tb=ranks&min=2&max=1&offset=0&size=10", 400, b"")
    outside = (bucket("ranks") + 1) % 1024
    db.check(f"zrangebyrank?tb=ranks&offset=0&size=10&start={outside}&end={outside + 1}", 412, b"")

    count = int(db.check("file_count", 200))
    everything = [
        item
        for file in range(count)
        for item in json.loads(db.check(f"keys?file={file}&offset=0&size=1000&noval=false", 200))
    ]
    assert {item["key"] for item in everything if item.get("tb") == "list"} == {b64(f"f{n:02}") for n in range(25)}, (
        "files"
    )
    assert {item["ty"] for item in everything if "ty" in item} == {"H", "S", "Z"}, "kinds of tables"
    assert [list(i) for i in everything if i.get("tb") == "members"] == [["key", "ver", "ttl", "tb", "ty"]], (
        "order in files"
    )
    db.check(f"keys?file={count}&offset=0&size=1", 400, b"")

    db.check("hkeys?tb=list&offset=0&size=10&async=true", 500, b"")
    token = db.check("export?tb=list", 200)
    db.check(f"task_status?token={token.decode()}", 200, b"2")
    db.check("task_status?token=777", 200, b"3")
    db.check("task_status", 404, b"")
    db.check("hset?tb=list&key=later&val=v", 200)
    assert len(db.items("hkeys?tb=list&offset=20&size=10&async=true", 5, total=25)) == 5, "a page of the snapshot"
    db.check("hkeys?tb=list&offset=0&size=10&async=true&noval=false", 500, b"")
    db.check("export?tb=list", 404, b"")
    db.check("export?tb=list&cover=true", 200)
    db.items("hkeys?tb=list&offset=20&size=10&async=true", 6, total=26)
    db.check("export?file=0&offset=5", 400, b"")
    db.check("export?tb=unknown", 412, b"")
    db.check("export", 404, b"")
    assert json.loads(db.check("task_info", 200)) == {"undo": "0", "doning": 0, "done": 1}, "tasks"

    stat = db.check("stat?tb=list", 200)
    assert stat.startswith(b'{"table":"list","type":"H","count":26,"size":'), stat
    db.check("stat?tb=ranks", 200, b'{"table":"ranks","type":"Z","count":3}')
    db.check("stat?tb=unknown", 404, b"")
    db.check("stat?tb=a-b", 400, b"")
    total = db.check("stat", 200)
    assert total.startswith(b'{"TOTALIZE":{"KVPAIR":{"count":') and b'"HASHTABLE":{"count":' in total, total
    every = json.loads(db.check("stat_all", 200))
    assert "TOTALIZE" in every[0] and {"table": "ranks", "type": "Z", "count": 3} in every[1:], every
    assert b"used_memory" in db.check("info", 200), "statistics"


def bucket(name):
    value = 0
    for byte in name.encode():
        value = (value * 31 + byte) % (1 << 64)
    return value % 1024


@pytest.mark.crash
def test_resp_shares_the_data_and_versions_survive_a_kill(db, server):
    resp = server.connect()
    db.check("put?key=shared&val=v", 200, Version="1")
    assert resp.call("GET", "shared") == b"v", "a pair is a string"
    resp.call("SET", "shared", "w")
    db.check("put?key=shared&val=x&ver=1", 401, b"", Version="2", VerError="true")
    db.check("hset?tb=both&key=f&val=1", 200, Version="1")
    assert resp.call("HGET", "both", "f") == b"1", "a table is a hash"
    resp.call("HSET", "both", "f", "2")
    db.check("hget?tb=both&key=f", 200, b"2", Version="2")
    resp.call("DEL", "both")
    db.check("hget?tb=both&key=f", 412, b"", Version="0")
    resp.call("HSET", "both", "f", "3")
    db.check("hset?tb=both&key=f&val=4&ver=1", 200, Version="2")
    db.check("put?key=both&val=pair", 200, Version="1")
    db.check("get?key=both", 200, b"pair")
    db.check("hget?tb=both&key=f", 200, b"4", Version="2")
    db.check("zadd?tb=kept&key=m&score=1&ttl=1000", 200, Version="1")
    db.check("zadd?tb=kept&key=m&score=2", 200, Version="2")
    server.kill()
    server.start()
    db.check("hget?tb=both&key=f", 200, b"4", Version="2")
    db.check("get?key=both", 200, b"pair", Version="1")
    db.check("zadd?tb=kept&key=m&score=1&opt=1&ver=2", 200, b"3", Version="3")
    resp = server.connect()
    resp.call("HSET", "both", "f", "5")
    db.check("hget?tb=both&key=f", 200, b"5", Version="3")


def test_is_dup_keeps_the_version_of_a_replicated_write(db):
    """The write applies unless its version is older."""
    for path, look, old in [
        ("put?key=dup&val={}", "get?key=dup", b"a"),
        ("hset?tb=dups:h&key=f&val={}", "hget?tb=dups:h&key=f", b"a"),
        ("sadd?tb=dups:s&key=f", "sismember?tb=dups:s&key=f", b""),
        ("zadd?tb=dups:z&key=f&score={}", "zscore?tb=dups:z&key=f", b"5"),
    ]:
        value, other = (b"5", b"6") if "score" in path else (b"a", b"b") if "val" in path else (b"", b"")
        told = value if "score" in path else b""
        first = path.format(value.decode())
        db.check(f"{first}&is_dup=1", 401, b"", Version="0", VerError="false")
        db.check(f"{first}&is_dup=true&ver=7", 200, told, Version="7", VerError="false")
        db.check(look, 200, old, Version="7")
        db.check(f"{path.format(other.decode())}&is_dup=1&ver=6", 200, Version="7", VerError="true")
        db.check(look, 200, old, Version="7")
        db.check(f"{path.format(other.decode())}&is_dup=1&ver=7", 200, Version="7", VerError="false")
        db.check(look, 200, other, Version="7")
        db.check(f"{first}&ver=7", 200, Version="8", VerError="false")
        db.check(f"{first}&is_dup=1&ver=4194300", 200, Version="4194300", VerError="false")
        db.check(f"{path.format(other.decode())}&is_dup=1&ver=3", 200, Version="3", VerError="false")
        db.check(f"{first}&is_dup=1&ver=4194304", 400, b"")
        db.check(look, 200, other, Version="3")
    for path in ["del?key=dup", "hdel?tb=dups:h&key=f", "srem?tb=dups:s&key=f", "zrem?tb=dups:z&key=f"]:
        db.check(f"{path}&is_dup=1&ver=2", 200, b"", Version="3", VerError="true")
        db.check(f"{path}&is_dup=1&ver=0", 200, b"", Version="3", VerError="false")
    db.check("hincrby?tb=dups:h&key=n&val=5&is_dup=1&ver=9", 200, b"5", Version="9")
    db.check("hincrby?tb=dups:h&key=n&val=5&is_dup=1&ver=8", 200, Version="9", VerError="true")


@pytest.mark.long
@pytest.mark.crash
def test_the_binlog_delivers_missed_writes_after_a_kill(db, server, start_server):
    peer = start_server(http=True, start=False)
    peer_port = peer.http_port
    host = f"127.0.0.1:{peer_port}"
    for path in [
        "binlog",
        f"binlog?host={host}",
        f"binlog?host={host}&method=1",
        "binlog?method=1&key=k",
        f"binlog?host={host}&key=k",
    ]:
        db.check(path, 404, b"")
    for path in [
        "host=x&method=1&key=k",
        "host=127.0.0.1&method=1&key=k",
        f"host={'1' * 33}:80&method=1&key=k",
        f"host={host}&method=0&key=k",
        f"host={host}&method=9&key=k",
        f"host={host}&method=3&key=k",
        f"host={host}&method=3&tb=a-b&key=k",
    ]:
        db.check(f"binlog?{path}", 400, b"")
    db.check(f"binlog?host={host}&method=1&key=k", 405, b"", method="PUT")
    db.check("hincrby?tb=missed:h&key=n&val=1&host=nowhere", 400, b"")

    written_at = time.monotonic()
    db.check("put?key=missed%20pair&val=one&ttl=1000", 200, Version="1")
    db.check("put?key=missed%20pair&val=two&ttl=1000", 200, Version="2")
    db.check(f"binlog?host={host}&method=1&key=missed%20pair", 200, b"")
    db.check("hset?tb=missed:h&key=f", 200, method="POST", data=bytes(range(256)))
    db.check(f"binlog?host={host}&method=3&tb=missed:h&key=f", 200, b"")
    db.check(f"hincrby?tb=missed:h&key=n&val=41&host={host}", 200, b"41", Version="1")
    db.check("sadd?tb=missed:s", 200, method="POST", data=b"a\x00 b")
    db.check(f"binlog?host={host}&method=5&tb=missed:s", 200, b"", method="POST", data=b"a\x00 b")
    db.check("zadd?tb=missed:z&key=m&score=-12", 200)
    db.check(f"binlog?host={host}&method=7&tb=missed:z&key=m", 200, b"")
    db.check("put?key=anew&val=anew", 200, Version="1")
    db.check("put?key=short&val=v", 200, Version="1")
    db.check("put?key=short&val=w&ttl=1", 200, Version="2")
    db.check(f"binlog?host={host}&method=1&key=short", 200, b"")
    time.sleep(1.1)
    db.check("get?key=short", 404)
    db.check("put?key=ahead&val=v&is_dup=1&ver=5000", 200, Version="5000")
    for path in [
        "method=2&key=removed",
        "method=4&tb=missed:h&key=removed",
        "method=6&tb=missed:s&key=removed",
        "method=8&tb=missed:z&key=removed",
        "method=2&key=anew",
        "method=1&key=anew",
        "method=1&key=never",
    ]:
        db.check(f"binlog?host={host}&{path}", 200, b"")
    resp = server.connect()
    resp.call("SELECT", "2")
    assert resp.call("HLEN", "hustdb:binlog") == 12, "a record for each but what never was there"
    resp.call("HSET", "hustdb:binlog", "no record", "at all")
    server.kill()
    server.start()
    db.check("get?key=ahead", 200, b"v", Version="5000")

    # Longer than the pause between two rounds through the log.
    other, script = server.connect(), server.connect()
    other.call("CONFIG", "SET", "busy-reply-threshold", 1)
    script.call("SELECT", "2")
    script.send(encode("EVAL", "while true do end", 1, "hustdb:binlog"))
    time.sleep(2.5)

    peer.start()
    there = Api(peer_port, "/hustdb/")
    there.check("put?key=removed&val=v", 200)
    there.check("put?key=short&val=old", 200)
    there.check("put?key=anew&val=old&is_dup=1&ver=30", 200)
    there.check("put?key=never&val=kept", 200)
    for tb, write in [
        ("missed:h", "hset?tb={}&key=removed&val=v"),
        ("missed:s", "sadd?tb={}&key=removed"),
        ("missed:z", "zadd?tb={}&key=removed&score=1"),
    ]:
        there.check(write.format(tb), 200)
    # Only now: what is sent earlier would not meet these.
    wait_until(lambda: other.call("SCRIPT", "KILL") == b"OK", "the script ends")
    other.call("CONFIG", "SET", "busy-reply-threshold", 5000)
    assert "is no log" not in server.log(), "a slow script only delays the log"
    resp = server.connect()
    resp.call("SELECT", "2")
    wait_until(lambda: resp.call("HLEN", "hustdb:binlog") == 0, "the log has been sent")
    there.check("get?key=missed%20pair", 200, b"two", Version="2")
    assert 999 - (time.monotonic() - written_at) < peer.call("TTL", "missed pair") <= 1000, (
        "its time to live came along"
    )
    there.check("hget?tb=missed:h&key=f", 200, bytes(range(256)), Version="1")
    there.check("hget?tb=missed:h&key=n", 200, b"41", Version="1")
    there.check("sismember?tb=missed:s", 200, b"", method="POST", data=b"a\x00 b", Version="1")
    there.check("zscore?tb=missed:z&key=m", 200, b"-12", Version="1")
    there.check("get?key=never", 200, b"kept")
    there.check("get?key=anew", 200, b"anew", Version="1")
    there.check("get?key=short", 404)
    for path in [
        "get?key=removed",
        "hget?tb=missed:h&key=removed",
        "sismember?tb=missed:s&key=removed",
        "zscore?tb=missed:z&key=removed",
    ]:
        there.check(path, 404, b"")

    there.check("put?key=missed%20pair&val=newer&is_dup=1&ver=9", 200, Version="9")
    db.check(f"binlog?host={host}&method=1&key=missed%20pair", 200, b"")
    wait_until(lambda: resp.call("HLEN", "hustdb:binlog") == 0, "an older write is sent, too")
    there.check("get?key=missed%20pair", 200, b"newer", Version="9")

    peer.call("CONFIG", "SET", "requirepass", "other")
    db.check("put?key=missed%20pair&val=newest&is_dup=1&ver=10", 200, Version="10")
    db.check(f"binlog?host={host}&method=1&key=missed%20pair", 200, b"")
    time.sleep(1.5)
    assert resp.call("HLEN", "hustdb:binlog") == 1, "a record stays while the peer requires a password"
    resp.call("CONFIG", "SET", "hustdb-binlog-auth", "default:other")
    time.sleep(1.5)
    assert resp.call("HLEN", "hustdb:binlog") == 1, "the password is not sent to an unlisted host"
    resp.call("CONFIG", "SET", "hustdb-binlog-hosts", host)
    db.check("binlog?host=127.0.0.1:1&method=1&key=missed%20pair", 400, b"")
    wait_until(lambda: resp.call("HLEN", "hustdb:binlog") == 0, "a listed host gets the password")
    login = {"Authorization": "Basic " + base64.b64encode(b"default:other").decode()}
    there.check("get?key=missed%20pair", 200, b"newest", Version="10", headers=login)

    db.check(f"binlog?host={host}&method=1&key=missed%20pair", 200, b"")
    resp.call("CONFIG", "SET", "hustdb-binlog-timeout", "1")
    wait_until(lambda: resp.call("HLEN", "hustdb:binlog") == 0, "old records are discarded")
    wait_until(lambda: b"hustdb-binlog" not in resp.call("CLIENT", "LIST"), "the idle sender disconnects")


def test_hustcache(cache, server):
    cache.check("exist?key=k", 404, b"", Version=None)
    cache.check("put?key=k&val=v", 200, b"", Version=None, VerError=None)
    cache.check("get?key=k", 200, b"v")
    cache.check("exist?key=k", 200, b"")
    cache.check("ttl?key=k", 200, b"-1")
    cache.check("append?key=k", 200, b"", method="POST", data=b"w")
    cache.check("append?key=new&val=x", 200, b"")
    cache.check("get?key=k", 200, b"vw")
    begun = time.monotonic()
    cache.check("expire?key=k&ttl=100", 200, b"")
    assert 0 <= 100 - int(cache.check("ttl?key=k", 200)) <= time.monotonic() - begun + 0.5
    cache.check("persist?key=k", 200, b"")
    cache.check("ttl?key=k", 200, b"-1")
    for path in [
        "expire?key=none&ttl=1",
        "persist?key=none",
        "ttl?key=none",
        "del?key=none",
        "expire?key=k",
        "put?key=k",
        "put?key=k&val=v&ttl=0",
        "put?key=k&val=v&ttl=x",
        "hget?tb=t&key=f",
        "hdel?tb=t&key=f",
        "hset?key=f&val=v",
    ]:
        cache.check(path, 404, b"")
    cache.check("put?key=short&val=v&ttl=1", 200)
    time.sleep(1.1)
    cache.check("get?key=short", 404, b"")
    cache.check("del?key=k", 200, b"")
    cache.check("hset?tb=any%20name&key=f", 200, b"", method="POST", data=b"5")
    cache.check("hget?tb=any%20name&key=f", 200, b"5")
    cache.check("hexist?tb=any%20name&key=f", 200, b"")
    cache.check("hincrby?tb=any%20name&key=f&val=-7", 200, b"-2")
    cache.check("hincrbyfloat?tb=any%20name&key=f&val=0.5", 200, b"-1.5")
    cache.check("hincrby?tb=any%20name&key=f&val=1", 404, b"")
    cache.check("hincrbyfloat?tb=any%20name&key=f&val=x", 404, b"")
    cache.check("hdel?tb=any%20name&key=f", 200, b"")
    cache.check("hget?tb=any%20name&key=f", 404, b"")
    cache.check("put?key=k", 405, b"", method="DELETE")
    cache.check("put?key=large", 401, b"", method="POST", data=b"x" * ((8 << 20) + 1))
    assert server.call("EXISTS", "new") == 0, "hustcache is apart from the keys"
    server.call("CONFIG", "SET", "hustcache-maxmemory", "0")
    cache.check("get?key=new", 500, b"")
    server.call("CONFIG", "SET", "hustcache-maxmemory", "64mb")
    cache.check("get?key=new", 200, b"x")


def test_passwords_and_allowed_addresses(db, cache, server):
    login = base64.b64encode(b"default:secret").decode()
    server.call("CONFIG", "SET", "requirepass", "secret")
    for api in [db, cache]:
        api.check("get?key=k", 401, b"", WWW_Authenticate='Basic realm="libevhtp"')
        wrong = {"Authorization": "Basic " + base64.b64encode(b"default:wrong").decode()}
        api.check("nothing", 401, b"", headers=wrong, WWW_Authenticate='Basic realm="libevhtp"')
        api.check("nothing", 404, b"", headers={"Authorization": f"Basic {login}"})
    db.check("put?key=k&val=v", 200, headers={"Authorization": f"Basic {login}"})
    Api(db.port, "/").check("status.html", 200, b"ok\n")
    resp = server.connect()
    resp.call("AUTH", "secret")
    resp.call("CONFIG", "SET", "hustdb-allow", "10.1.2.3 ::1")
    for api in [db, cache]:
        with pytest.raises(ConnectionResetError):
            request(api.port, "GET", api.base + "get?key=k", headers={"Authorization": f"Basic {login}"})
    resp.call("CONFIG", "SET", "hustdb-allow", "10.1.2.3 127.0.0.1")
    db.check("get?key=k", 200, b"v", headers={"Authorization": f"Basic {login}"})


def test_the_hustdb_port_serves_only_hustdb(db, server):
    db.check("put?key=long&val=v&ttl=99999999", 200)
    own_port = Api(server.ports["hustdb"], "/")
    own_port.check("hustdb/get?key=long", 200, b"v", Version="1")
    own_port.check("v1/kv/long", 404)
    Api(server.http_port, "/").check("status.html", 200, b"ok\n", method="POST", data=b"any")
