"""hustdb's HA API, as the clients of its nginx module use it: on one server, a cluster and a pair of masters.

A pair under faults is tested by `tests/crash/pair_rounds.py`.
"""

import base64
import json
import subprocess
import time
import zlib

import pytest

from tests.harness import Closed, Connection, Server, free_port, run_larder, wait_until
from tests.harness.compat import Api, request
from tests.harness.pair import Pair

READS = ["get", "exist", "get2"]
TABLE_READS = ["hget", "hexist", "hget2"]


@pytest.fixture
def server(start_server):
    return start_server(http=True, ports=["hustdb-ha"])


@pytest.fixture
def ha(server):
    api = Api(server.ports["hustdb-ha"], "/")
    yield api
    assert request(api.port, "GET", "/version")[0] in (200, 401), "the server still serves"


@pytest.fixture
def pair():
    with Pair() as servers:
        yield servers


def test_keys(ha):
    """`put` `get` `exist` `get2` `del`: 200 or 404, the version, and never `VerError`."""
    for path in READS:
        ha.check(f"{path}?key=k", 404, b"", Version="0")
        ha.check(path, 404, b"")
    for path in ["put", "put?key=k", "put?val=v", "del", "del?key=k", "nothing"]:
        ha.check(path, 404, b"")
    ha.check("put?key=k&val=one", 200, b"", Version="1", VerError=None, Sync=None)
    ha.check("put?key=k", 200, b"", method="PUT", data=b"two", Version="2")
    ha.check("put?key=k&ttl=100", 200, b"", method="POST", data=b"three", Version="3")
    ha.check("put?key=k&val=x&ver=2", 404, b"", Version="0", VerError=None)
    ha.check("put?key=k&val=four&ver=3", 200, b"", Version="4")
    ha.check("put?key=k&val=x&ver=9&is_dup=true", 404, b"", Version="0")
    ha.check("get?key=k", 200, b"four", Version="4")
    ha.check("get2?key=k", 200, b"four", Version="4", Version1=None, Val_Offset=None)
    ha.check("exist?key=k", 200, b"", Version="4")
    ha.check("del?key=k&ver=1", 404, b"", Version="0")
    ha.check("del?key=k", 200, b"", Version="4", VerError=None)
    ha.check("del?key=k", 404, b"", Version="0")
    ha.check("get?key=k", 404, method="POST", data=b"k")
    ha.check("put?key=%2", 404, method="POST", data=b"v")


def test_hashes(ha):
    """`hset` `hget` `hexist` `hget2` `hdel` `hincrby`."""
    for path in TABLE_READS:
        ha.check(f"{path}?tb=h&key=f", 404, b"", Version="0")
        ha.check(f"{path}?tb=h", 404, b"")
        ha.check(f"{path}?tb=a-b&key=f", 404, b"")
    ha.check("hset?tb=h&key=f", 404, b"")
    ha.check("hset?tb=h&key=f&val=1", 200, b"", Version="1")
    ha.check("hset?tb=h&key=f", 200, b"", method="PUT", data=b"v", Version="2")
    ha.check("hget?tb=h&key=f", 200, b"v", Version="2")
    ha.check("hget2?tb=h&key=f", 200, b"v", Version="2")
    ha.check("hexist?tb=h&key=f", 200, b"", Version="2")
    ha.check("hincrby?tb=h&key=n&val=41", 200, b"41", Version=None)
    ha.check("hincrby?tb=h&key=n&val=-1&host=127.0.0.1:1", 200, b"40", Version=None)
    ha.check("hincrby?tb=h&key=f&val=1", 404, b"")
    ha.check("hincrby?tb=h&key=n", 404, b"")
    ha.check("hdel?tb=h&key=f&ver=1", 404, b"", Version="0")
    ha.check("hdel?tb=h&key=f&ver=2", 200, b"", Version="2")
    ha.check("hdel?tb=h&key=f", 404, b"")


def test_sets(ha):
    """`sadd` `sismember` `sismember2` `srem`: only by POST, with the member as the body."""
    for path in ["sadd", "sismember", "sismember2", "srem"]:
        ha.check(f"{path}?tb=s&key=m", 405, b"")
        ha.check(f"{path}?tb=s", 404, b"", method="POST", data=b"")
        ha.check(path, 404, b"", method="POST", data=b"m")
    ha.check("sadd?tb=s", 200, b"", method="POST", data=b"a b\x00", Version="1")
    ha.check("sismember?tb=s", 200, b"", method="POST", data=b"a b\x00", Version="1")
    ha.check("sismember2?tb=s", 200, b"", method="POST", data=b"a b\x00", Version="1", Version1=None)
    ha.check("sismember2?tb=s", 404, b"", method="POST", data=b"x", Version="0")
    ha.check("hset?tb=s&key=f&val=v", 404, b"", Version="0")
    ha.check("srem?tb=s", 200, b"", method="POST", data=b"a b\x00", Version="1")
    ha.check("srem?tb=s", 404, b"", method="POST", data=b"a b\x00", Version="0")


def test_sorted_sets(ha):
    """`zadd` `zscore` `zismember` `zscore2` `zrem` and pages by rank and score."""
    ha.check("zadd?tb=z&key=m", 404, b"")
    ha.check("zadd?tb=z&key=m&score=5", 200, b"", Version="1")
    ha.check("zadd?tb=z&score=2&opt=-1", 200, b"", method="POST", data=b"m", Version="2")
    ha.check("zadd?tb=z&score=7", 200, b"", method="POST", data=b"n", Version="1")
    ha.check("zscore?tb=z&key=m", 200, b"3", Version="2")
    ha.check("zscore2?tb=z", 200, b"3", method="POST", data=b"m", Version="2")
    ha.check("zismember?tb=z", 200, b"", method="POST", data=b"m", Version="2")
    ha.check("zscore?tb=z&key=x", 404, b"", Version="0")
    names = lambda path: [base64.b64decode(one["key"]) for one in json.loads(ha.check(path, 200))]
    assert names("zrangebyrank?tb=z&offset=0&size=10") == [b"m", b"n"]
    assert names("zrangebyscore?tb=z&offset=0&size=10&min=4&max=9") == [b"n"]
    for path in ["zrangebyrank?tb=z&offset=0", "zrangebyscore?tb=z&offset=0&size=9", "zrangebyrank?tb=x&offset=0&size=9",
                 "zrangebyscore?tb=z&offset=0&size=9&min=2&max=1"]:  # fmt: skip
        ha.check(path, 404, b"")
    ha.check("zrem?tb=z&key=m", 200, b"", Version="2")
    ha.check("zrem?tb=z", 404, b"", method="POST", data=b"m", Version="0")


def test_listings(ha):
    """`keys` `hkeys` `smembers` `stat` `stat_all` `file_count`: one server, so `peer` is 0."""
    ha.check("put?key=k&val=v", 200)
    ha.check("hset?tb=h&key=f&val=v", 200)
    ha.check("sadd?tb=s", 200, method="POST", data=b"m")
    ha.check("peer_count", 200, b"1")
    ha.check("file_count?peer=0", 200, b"10")
    page = "offset=0&size=100"
    found = [one for file in range(10) for one in json.loads(ha.check(f"keys?peer=0&file={file}&{page}", 200))]
    assert sorted(base64.b64decode(one["key"]) for one in found) == [b"f", b"k", b"m"]
    ha.check(f"hkeys?peer=0&tb=h&{page}", 200, Keys="1", TotalCount=None)
    ha.check(f"smembers?peer=0&tb=s&{page}", 200, Keys="1")
    assert json.loads(ha.check("stat?peer=0", 200))["TOTALIZE"]["KVPAIR"]["count"] == 1
    assert json.loads(ha.check("stat?peer=0&tb=h", 200))["count"] == 1
    assert len(json.loads(ha.check("stat_all?peer=0", 200))) == 3
    for path in [f"keys?peer=0&{page}", f"hkeys?peer=0&tb=x&{page}", "stat?peer=0&tb=x", "stat", "stat_all", "file_count",
                 "stat_all?peer=1", f"smembers?peer=-1&tb=s&{page}", "keys?peer=0&file=0&offset=0&size=1001"]:  # fmt: skip
        ha.check(path, 404, b"")


def test_cache_endpoints(ha, server):
    for path in [
        "get?key=c",
        "exist?key=c",
        "ttl?key=c",
        "del?key=c",
        "hget?tb=t&key=f",
        "put?key=c",
        "put",
        "nothing",
        "expire?key=c",
    ]:
        ha.check(f"cache/{path}", 404, b"", Version=None)
    ha.check("cache/put?key=c&val=v", 200, b"", Fail=None, Version=None)
    ha.check("cache/put?key=c", 200, b"", method="PUT", data=b"w")
    ha.check("cache/append?key=c", 200, b"", method="POST", data=b"x")
    ha.check("cache/get?key=c", 200, b"wx", Version=None)
    ha.check("cache/exist?key=c", 200, b"")
    begun = time.monotonic()
    ha.check("cache/expire?key=c&ttl=100", 200, b"")
    assert 0 <= 100 - int(ha.check("cache/ttl?key=c", 200)) <= time.monotonic() - begun + 0.5
    ha.check("cache/persist?key=c", 200, b"")
    ha.check("cache/del?key=c", 200, b"", method="POST", data=b"")
    ha.check("cache/del?key=c", 404, b"")
    ha.check("cache/hset?tb=t&key=f&val=5", 200, b"")
    ha.check("cache/hincrby?tb=t&key=f&val=2", 200, b"7")
    ha.check("cache/hincrbyfloat?tb=t&key=f&val=0.5", 200, b"7.5")
    ha.check("cache/hget?tb=t&key=f", 200, b"7.5")
    ha.check("cache/hexist?tb=t&key=f", 200, b"")
    ha.check("cache/hdel?tb=t&key=f", 200, b"")
    server.call("CONFIG", "SET", "hustcache-maxmemory", "0")
    ha.check("cache/put?key=c&val=v", 404, b"")


def new_table_id(ha: Api, server: Server) -> str:
    """A one-time id, encrypted by the server and decrypted with the private key."""
    private, public = server.home / "private.pem", server.home / "public.pem"
    if not private.exists():
        subprocess.run(["openssl", "genrsa", "-out", str(private), "2048"], check=True, capture_output=True)
        subprocess.run(
            ["openssl", "rsa", "-in", str(private), "-pubout", "-out", str(public)], check=True, capture_output=True
        )
        ha.check("set_table", 405, b"", method="POST")
        server.call("CONFIG", "SET", "hustdb-ha-key", str(public))
    encrypted = ha.check("set_table", 200, method="POST")
    assert len(encrypted) == 256
    decrypt = ["openssl", "pkeyutl", "-decrypt", "-inkey", str(private)]
    return subprocess.run(decrypt, input=encrypted, check=True, capture_output=True).stdout.decode()


def test_table_endpoints(ha, server):
    """`get_table` `set_table` `sync_alive` `sync_status` `version`."""
    host = f"127.0.0.1:{server.http_port}"
    assert json.loads(ha.check("get_table", 200)) == {"table": [{"item": {"key": [0, 1024], "val": [host, host]}}]}
    ha.check("sync_alive", 200, b"ok\n")
    none = {"status": {}, "total_status": {"processed_items": 0, "synced_items": 0}}
    assert json.loads(ha.check("sync_status", 200)) == none
    ha.check("version", 200, b"hustdbha 1.7\n")
    ha.check("status.html", 200, b"ok\n")
    ha.check("set_table", 405)
    number = new_table_id(ha, server)
    ha.check(f"set_table?id={number}", 400, b"", method="POST", data=b"{}", ErrorCode="3")
    ha.check(f"set_table?id={number}", 400, b"", method="POST", data=b"{}", ErrorCode=None)
    ha.check("set_table?id=x", 400, b"", method="POST", data=b"{}", ErrorCode=None)
    ha.check(f"set_table?id={new_table_id(ha, server)}", 400, b"", method="POST", data=b"", ErrorCode=None)
    server.call("ACL", "SETUSER", "default", "-config")
    ha.check("set_table", 401, b"", method="POST", WWW_Authenticate='Basic realm="libevhtp"')


def test_only_the_health_check_needs_no_password(ha, server):
    server.call("CONFIG", "SET", "requirepass", "secret")
    ha.check("get?key=k", 401, b"")
    ha.check("status.html", 200, b"ok\n")
    login = {"Authorization": "Basic " + base64.b64encode(b"default:secret").decode()}
    ha.check("put?key=k&val=v", 200, headers=login)


@pytest.mark.long
def test_any_member_serves_the_ha_module(cluster):
    """A cluster acts as one server. `sync_status` lists its members."""
    apis = []
    for node in cluster.nodes:
        port = free_port()
        assert node.call("CONFIG", "SET", "hustdb-ha-port", port) == b"OK"
        apis.append(Api(port, "/"))
    apis[1].check("put?key=k&val=v", 200, b"", Version="1", Sync=None)
    apis[2].check("get2?key=k", 200, b"v", Version="1")
    apis[0].check("hincrby?tb=h&key=n&val=5", 200, b"5")
    apis[1].check("peer_count", 200, b"1")
    hosts = {f"127.0.0.1:{node.http_port}" for node in cluster.nodes}

    def are_known() -> bool:
        ranges = [one["item"] for one in json.loads(apis[2].check("get_table", 200))["table"]]
        return {host for one in ranges for host in one["val"]} == hosts and ranges[-1]["key"][1] == 1024

    wait_until(are_known, "the table names all members")

    def have_all() -> bool:
        status = json.loads(apis[1].check("sync_status", 200))
        figures = status["status"].values()
        assert status["status"].keys() == hosts, status
        return all(0 < one["processed_items"] == one["synced_items"] for one in figures)

    wait_until(have_all, "all members have everything")


@pytest.mark.crash
def test_two_masters_are_compared_and_fail_over(pair):
    """`get2` and similar reads, `Sync`, `Fail`, listings by `peer`, `sync_status` and HUSTDB RESYNC."""
    first, second, third = (Api(node.ha_port, "/") for node in pair.nodes)
    at_first, at_second = (Api(node.hustdb_port, "/hustdb/") for node in pair.masters)
    hosts = [master.address for master in pair.masters]
    # Buckets 97 and 115 belong to the first half of the table.
    third.check("put?key=a&val=one", 200, b"", Version="1", Sync=None)
    for api in (first, second, third):
        api.check("get?key=a", 200, b"one", Version="1")
        api.check("get2?key=a", 200, b"one", Version="1", Version1=None, Val_Offset=None)
    at_second.check("put?key=a&val=one", 200, Version="2")
    third.check("get2?key=a", 200, b"one", Version=None, Version1="1", Version2="2", Val_Offset=None)
    at_second.check("put?key=a&val=other&is_dup=1&ver=2", 200)
    second.check("get2?key=a", 409, b"oneother", Version1="1", Version2="2", Val_Offset="3")
    at_first.check("put?key=a&val=1&is_dup=1&ver=2", 200)
    first.check("get2?key=a", 409, b"1other", Version="2", Version1=None, Val_Offset="1")
    third.check("sadd?tb=s", 200, method="POST", data=b"a", Version="1")
    third.check("sismember2?tb=s", 200, b"", method="POST", data=b"a", Version="1")
    at_second.check("sadd?tb=s&key=a", 200, Version="2")
    third.check("sismember2?tb=s", 409, b"", method="POST", data=b"a", Version1="1", Version2="2")
    third.check("sadd?tb=s", 200, method="POST", data=b"a")
    third.check("put?key=a&val=same", 200, Version="3")
    second.check("get2?key=a", 200, b"same", Version="3")
    third.check("hincrby?tb=h&key=a&val=5", 200, b"5", Version=None)
    third.check("zadd?tb=a&key=m&score=5&opt=1", 200, b"", Version="1")
    second.check("zrangebyrank?tb=a&offset=0&size=9", 200, Keys="1")
    third.check("peer_count", 200, b"2")
    for peer in "01":
        assert json.loads(third.check(f"stat?peer={peer}&tb=h", 200))["count"] == 1
        third.check(f"hkeys?peer={peer}&tb=h&offset=0&size=9", 200, Keys="1", TotalCount=None)
    third.check("stat?peer=2", 404)
    third.check("cache/put?key=a&val=v", 200, b"", Fail=None)
    pair.masters[0].kill()
    for path, name in [
        ("put?key=a&val=alone", "Sync"),
        ("put?key=a&val=alone", "Sync"),
        ("cache/put?key=a&val=w", "Fail"),
    ]:
        third.check(path, 200, b"", **{name: hosts[0]})
    second.check("del?key=none", 404, b"", Version="0")
    third.check("get?key=a", 200, b"alone")
    third.check("get2?key=a", 404, b"")
    third.check("cache/get?key=a", 200, b"w", Fail=None)
    pair.masters[0].start()
    pair.wait_until_equal()
    at_first.check("get?key=a", 200, b"alone", Version="5")
    synced = json.loads(second.check("sync_status", 200))["status"][hosts[0]]["synced_items"]
    assert 0 < synced, "items that came later are counted"
    at_first.check("del?key=a", 200)
    Connection(pair.masters[1].port).call("HUSTDB", "RESYNC", hosts[0])
    wait_until(
        lambda: request(at_first.port, "GET", "/hustdb/get?key=a")[2] == b"alone",
        "it has everything again",
        ignore=OSError,
    )


def test_internal_requests_that_no_peer_would_send_are_refused(pair):
    assert request(pair.nodes[2].hustdb_port, "GET", "/hustdb/ha/pass/3/put?key=a&val=v")[0] == 421
    name = ",".join(master.address for master in pair.masters)
    for master in pair.masters:
        assert request(master.hustdb_port, "POST", f"/hustdb/ha/lead?pair={name}&term=-1")[0] == 400


def test_the_table_is_replaced_at_run_time(pair):
    """`get_table` and `set_table`: a new server takes the place of a master, and gets its items."""
    apis = [Api(node.ha_port, "/") for node in pair.nodes]
    old = json.loads(apis[2].check("get_table", 200))
    assert old["table"][0]["item"]["val"] == [master.address for master in pair.masters]
    apis[0].check("put?key=a&val=v", 200)
    for wrong in (b"x", b"{}", b'{"table":[]}'):
        apis[2].check("set_table", 400, b"", method="POST", data=wrong, ErrorCode="3")
    # The third server was not in the table until now.
    new = pair.nodes[2]
    new.flags += ["--hustdb-ha-address", new.address]
    for one in old["table"]:
        one["decrease"] = {"remove": pair.masters[1].address, "replace_by": new.address}
    table = json.dumps(old).encode()
    apis[0].check("set_table", 200, b"", method="POST", data=table)
    new.stop()
    (new.home / "table.json").write_bytes(table)
    new.start()
    wait_until(
        lambda: request(new.hustdb_port, "GET", "/hustdb/get?key=a")[2] == b"v",
        "the new server has the items",
        ignore=OSError,
    )
    apis[0].check("put?key=a&val=w", 200, Sync=None)
    assert json.loads(apis[2].check("get_table", 200)) == old


@pytest.mark.crash
def test_hustmq_keeps_messages_on_one_master_and_streams_on_both(pair):
    apis = []
    for node in pair.nodes:
        port = free_port()
        assert Connection(node.port).call("CONFIG", "SET", "hustmq-ha-port", port) == b"OK"
        apis.append(Api(port, "/"))
    first, second, third = apis
    third.check("do_get_status", 200, b'{"unassigned_tasks":0,"assigned_tasks":0,"free_tasks":2048,"total":2048}')
    third.check("do_post_status", 200, b'{"cache_workers":0,"free_workers":2048,"total":2048}')
    first.check("put?queue=q&item=one", 200, b"")
    second.check("put?queue=q", 200, b"", method="PUT", data=b"two")
    assert json.loads(third.check("stat?queue=q", 200))["ready"] == [2, 0, 0]
    assert len(json.loads(third.check("stat_all", 200))) == 1
    third.check("autost", 200, b"")
    status, headers, body = request(third.port, "GET", "/get?queue=q&worker=worker1&ack=false")
    assert (status, body) == (200, b"one")
    second.check(f"ack?queue=q&peer={headers['Ack-Peer']}&token={headers['Ack-Token']}", 200, b"")
    second.check(f"ack?queue=q&peer=7&token={headers['Ack-Token']}", 404, b"")
    assert [one["w"] for one in json.loads(first.check("worker?queue=q", 200))] == ["worker1"]
    third.check("lock?queue=q&on=1", 200)
    third.check("put?queue=q&item=x", 404)
    third.check("lock?queue=q&on=0", 200)
    third.check("get?queue=q&worker=worker1", 200, b"two", Ack_Peer=None)
    third.check("get?queue=q&worker=worker1", 404, b"")
    third.check("pub?queue=s&item=news", 200, b"", Count=None)
    for master in pair.masters:
        Api(master.hustdb_port, "/hustmq/").check("sub?queue=s&idx=1", 200, b"news")
    waiting = third.send("evget?queue=late&worker=worker1")
    reader = third.send("evsub?queue=s&idx=2")
    worker = third.send("do_post", "POST")
    wait_until(lambda: json.loads(first.check("do_post_status", 200))["cache_workers"] == 2, "it waits at both")
    first.check("put?queue=late&item=here", 200)
    status, headers, _ = waiting.result()
    assert (status, request(third.port, "GET", headers["Location"])[2]) == (307, b"here")
    second.check("pub?queue=s&item=more", 200)
    status, headers, _ = reader.result()
    assert (status, request(third.port, "GET", headers["Location"])[2]) == (307, b"more")
    caller = second.send("do_get?queue=add", "POST", b"1 2")
    status, headers, body = worker.result()
    assert (status, headers["Queue"], body) == (200, "add", b"1 2")
    first.check(f"do_post?token={headers['Token']}", 200, method="POST", data=b"3")
    assert caller.result()[2] == b"3"
    pair.masters[1].kill()
    third.check("pub?queue=s&item=alone", 200, b"", Count="1")
    third.check("put?queue=q&item=x", 200, b"")
    third.check("get?queue=q&worker=worker1", 200, b"x")
    third.check("autost", 404, b"")
    pair.masters[1].start()
    third.check("pub?queue=s&item=again", 200, b"", Count=None)
    for master in pair.masters:
        Api(master.hustdb_port, "/hustmq/").check("sub?queue=s&idx=4", 200, b"again")


@pytest.mark.long
def test_a_stopping_server_answers_a_put_that_it_has_passed_to_a_master(pair):
    stopping, port = next(node for node in pair.nodes if node not in pair.masters), free_port()
    assert stopping.call("CONFIG", "SET", "hustmq-ha-port", port) == b"OK"
    for master in pair.masters:
        assert master.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
    put = Api(port, "/").send("put?queue=q&item=one")
    wait_until(lambda: any(int(one.info("clients")["blocked_clients"]) for one in pair.masters), "a master has it")
    with stopping.connect() as idle:
        assert idle.call("PING") == b"PONG"
        stopping.process.terminate()
        with pytest.raises(Closed):
            idle.read()
    for master in pair.masters:
        assert master.call("CLIENT", "UNPAUSE") == b"OK"
    assert (put.result()[0], stopping.wait()) == (200, 0)
    assert sum(master.call("DBSIZE") for master in pair.masters) == 1


def test_a_huststore_export_is_imported(start_server):
    """`larder import` of an EXPORT directory: all types, versions, TTLs and compressed values."""
    encode = lambda data: base64.b64encode(data).decode()
    later = int(time.time()) + 1000
    items = [
        {"key": encode(b"k"), "val": encode(b"v"), "ver": 7},
        {"key": encode(b"z"), "val": encode(zlib.compress(b"long" * 100)), "ver": 1, "gz": 1},
        {"key": encode(b"t"), "val": encode(b"v"), "ver": 1, "ttl": later},
        {"key": encode(b"over"), "val": encode(b"v"), "ver": 1, "ttl": 1},
        {"key": encode(b"f"), "val": encode(b"5"), "ver": 3, "tb": "h", "ty": "H"},
        {"key": encode(b"m"), "ver": 2, "tb": "s", "ty": "S"},
        {"key": encode(b"m"), "val": "0060", "ver": 4, "tb": "r", "ty": "Z"},
    ]
    server = start_server(ports=["hustdb-ha"], start=False)
    exported = server.home / "EXPORT"
    exported.mkdir()
    for file in range(2):
        text = "".join(json.dumps(one, separators=(",", ":")) for one in items[file::2])
        (exported / f"db.all@{file}[0-1024].kv.data").write_text(text)
        (exported / f"db.all@{file}[0-1024].kv").write_bytes(bytes(8))
    run_larder("import", exported, "--data-dir", server.dir, check=True)
    server.start()
    ha = Api(server.ports["hustdb-ha"], "/")
    ha.check("get?key=k", 200, b"v", Version="7")
    ha.check("get?key=z", 200, b"long" * 100)
    ha.check("get?key=over", 404)
    ha.check("hget?tb=h&key=f", 200, b"5", Version="3")
    ha.check("sismember?tb=s", 200, method="POST", data=b"m", Version="2")
    ha.check("zscore?tb=r&key=m", 200, b"60", Version="4")
    assert 900 < server.call("TTL", "t") <= 1000, "its time to live came along"
