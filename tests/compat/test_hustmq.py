"""hustmq's two APIs: that of a single server under /hustmq, and that of the HA module on its own port."""

import json

import pytest

from tests.harness import free_port, wait_until
from tests.harness.compat import Api, request

WAIT_SECONDS = 2  # hustmq-ha-timeout, for tests that wait until it expires.


@pytest.fixture
def server(start_server):
    return start_server(http=True, ports=["hustmq-ha"])


@pytest.fixture
def mq(server):
    return Api(server.http_port, "/hustmq/")


@pytest.fixture
def ha(server):
    return Api(server.ports["hustmq-ha"], "/")


@pytest.mark.crash
def test_priorities_tokens_and_limits(mq, server):
    """Redelivery after a timeout is tested by the golden scripts `hustmq_*.txt`."""
    mq.check("stat?queue=q", 412, b"")
    mq.check("put?queue=q", 404, b"")
    mq.check("put?queue=a-b&item=x", 400, b"")
    mq.check("put?queue=q&item=x&priori=3", 400, b"")
    mq.check("put?queue=q&item=x", 405, method="PUT", data=b"x")
    for priority, item in (0, "low"), (2, "high"), (1, "middle"):
        mq.check(f"put?queue=q&item={item}&priori={priority}", 200, b"")
    mq.check("put?queue=q", 200, b"", method="POST", data=b"posted")
    mq.check("put?queue=q&item=x", 404, b"", method="POST", data=b"")
    stat = json.loads(mq.check("stat?queue=q", 200))
    assert list(stat) == ["queue", "ready", "unacked", "max", "lock", "type", "timeout", "si", "ci", "tm"], stat
    assert (stat["ready"], stat["max"], stat["timeout"]) == ([2, 1, 1], 5_000_000, 5), stat
    mq.check("get?queue=q", 404, b"")
    mq.check("get?queue=q&worker=abc", 400, b"")
    mq.check("get?queue=q&worker=worker1", 200, b"high", Ack_Token=None)
    _, headers, body = request(mq.port, "GET", mq.base + "get?queue=q&worker=worker1&ack=false")
    assert body == b"middle" and headers["Ack-Token"].startswith("1:"), headers
    token = headers["Ack-Token"]
    assert json.loads(mq.check("stat?queue=q", 200))["unacked"] == 1, "an unacknowledged message is counted"
    mq.check(f"ack?queue=q&token={token}", 200, b"")
    mq.check(f"ack?queue=q&token={token}", 404, b"")
    mq.check("ack?queue=q&token=x", 412, b"")
    assert [one["w"] for one in json.loads(mq.check("worker?queue=q", 200))] == ["worker1"], "workers are told"
    mq.check("worker?queue=nowhere", 412, b"")
    mq.check("lock?queue=q&on=1", 200, b"")
    mq.check("put?queue=q&item=x", 401, b"")
    mq.check("lock?queue=q&on=0", 200, b"")
    mq.check("max?queue=q&num=2", 200, b"")
    mq.check("put?queue=q&item=x", 401, b"")
    mq.check("timeout?queue=q&minute=0", 400, b"")
    mq.check("timeout?queue=q&minute=9", 200, b"")
    client = server.connect()
    assert client.call("QLEN", "q") == 2, "other clients see the queue"
    server.kill()
    server.start()
    assert json.loads(mq.check("stat_all", 200))[0]["timeout"] == 9, "a killed server keeps queues"
    mq.check("get?queue=q&worker=worker2", 200, b"low")
    mq.check("purge?queue=q&priori=0", 200, b"")
    mq.check("stat?queue=q", 412, b"")
    mq.check("get?queue=q&worker=worker2", 412, b"", Ack_Token=None)
    mq.check("pub?queue=news&item=one", 200, b"")
    mq.check("pub?queue=news", 200, b"", method="POST", data=b"two")
    mq.check("sub?queue=news&idx=1", 200, b"one", Index=None)
    mq.check("sub?queue=news&idx=2", 200, b"two")
    mq.check("sub?queue=news&idx=3", 401, b"", Index="0-2")
    mq.check("sub?queue=nowhere&idx=3", 412, b"")
    mq.check("put?queue=news&item=x", 412, b"")
    assert [one["queue"] for one in json.loads(mq.check("stat_all", 200))] == ["news"], "streams are listed, too"


def test_queue_endpoints_and_their_statuses(mq, server):
    for path, status in [("get?queue=q&worker=worker1", 412), ("ack?queue=q&token=0:1", 412), ("timeout?queue=q&minute=1", 412),
                         ("worker?queue=q", 412), ("stat?queue=q", 412), ("max?queue=q&num=1", 412), ("lock?queue=q&on=1", 412),
                         ("purge?queue=q&priori=0", 412), ("stat_all", 200), ("nothing", 404)]:  # fmt: skip
        mq.check(path, status)
    mq.check("put?queue=q&item=one", 200, b"")
    mq.check("put?queue=q&item=two&priori=2", 200, b"")
    for path, status in [("put", 404), ("put?queue=q", 404), ("put?queue=q&item=x&priori=3", 400), ("put?queue=-&item=x", 400),
                         ("get?queue=q", 404), ("get?queue=q&worker=four", 400), ("ack?queue=q", 404), ("timeout?queue=q", 404),
                         ("timeout?queue=q&minute=256", 400), ("max?queue=q", 404), ("max?queue=q&num=5000001", 400),
                         ("lock?queue=q", 404), ("purge?queue=q", 404), ("purge?queue=q&priori=3", 400), ("sub?queue=q&idx=1", 412),
                         ("pub?queue=q&item=x", 412)]:  # fmt: skip
        mq.check(path, status)
    status, headers, body = request(mq.port, "GET", "/hustmq/get?queue=q&worker=worker1&ack=false")
    assert (status, body, headers["Ack-Token"].split(":")[0]) == (200, b"two", "2")
    mq.check(f"ack?queue=q&token={headers['Ack-Token']}", 200, b"")
    mq.check(f"ack?queue=q&token={headers['Ack-Token']}", 404, b"")
    mq.check("ack?queue=q&token=0:99999999999999", 412, b"")
    assert [one["queue"] for one in json.loads(mq.check("stat_all", 200))] == ["q"]
    mq.check("timeout?queue=q&minute=257", 200)  # One byte of it counts.
    assert json.loads(mq.check("stat?queue=q", 200))["timeout"] == 1
    # A lease of a second instead of a minute, which another client sets.
    server.call("QSET", "q", "RETRY", 1)
    mq.check("get?queue=q&worker=worker2&ack=false", 200, b"one")
    mq.check("put?queue=q&item=newer&priori=2", 200)
    wait_until(lambda: json.loads(mq.check("stat?queue=q", 200))["unacked"] == 0, "the message comes back")
    mq.check("get?queue=q&worker=worker3", 200, b"one")
    mq.check("get?queue=q&worker=worker3", 200, b"newer")
    mq.check("get?queue=q&worker=worker3", 404)
    assert [one["w"] for one in json.loads(mq.check("worker?queue=q", 200))] == ["worker1", "worker2", "worker3"]


@pytest.mark.crash
def test_pub_and_sub_with_expiry_lock_and_max(mq, server):
    mq.check("sub?queue=s&idx=1", 412)
    for number in range(1, 4):
        mq.check(f"pub?queue=s&item={number}", 200, b"")
    mq.check("sub?queue=s&idx=3", 200, b"3")
    mq.check("sub?queue=s&idx=4", 401, b"", Index="0-3")
    mq.check("sub?queue=s&idx=11000000", 400)
    mq.check("pub?queue=s&item=x&ttl=7201", 400)
    mq.check("put?queue=s&item=x", 412)
    mq.check("pub?queue=s&item=jumped&idx=9", 200)
    mq.check("sub?queue=s&idx=10", 200, b"jumped")
    mq.check("max?queue=s&num=10", 200)
    mq.check("pub?queue=s&item=x", 401)
    mq.check("max?queue=s&num=0", 200)
    mq.check("lock?queue=s&on=1", 200)
    mq.check("pub?queue=s&item=x", 401)
    mq.check("sub?queue=s&idx=10", 200, b"jumped")
    server.kill()
    server.start()
    stat = json.loads(mq.check("stat?queue=s", 200))
    assert {name: stat[name] for name in ("ready", "max", "lock", "type", "si", "ci")} == {
        "ready": [10, 0, 0],
        "max": 0,
        "lock": 1,
        "type": 1,
        "si": 0,
        "ci": 10,
    }
    mq.check("lock?queue=s&on=0", 200)
    mq.check("pub?queue=s&item=short&ttl=1", 200)
    wait_until(lambda: request(mq.port, "GET", "/hustmq/sub?queue=s&idx=11")[0] == 404, "the message expires")
    server.call("XADD", "other", "*", "a", "b")
    assert [one["queue"] for one in json.loads(mq.check("stat_all", 200))] == ["s"]
    # As the first versions published: without settings.
    server.call("XADD", "old", "1-0", "body", "x", "expires", "9999999999999")
    assert json.loads(mq.check("stat?queue=old", 200))["ready"] == [1, 0, 0]


def test_stat_has_a_time_for_streams_and_empty_queues(mq, server):
    def now():
        return int(server.call("TIME")[0])

    def time_of(name):
        return json.loads(mq.check(f"stat?queue={name}", 200))["tm"]

    start = now()
    for path in ("pub?queue=s&item=x", "put?queue=q&item=x", "get?queue=q&worker=worker1"):
        mq.check(path, 200)
    published = time_of("s")
    assert start <= published <= time_of("q") <= now()
    server.restart()
    wait_until(lambda: now() > published)
    assert time_of("s") == published
    mq.check("pub?queue=s&item=x", 200)
    assert time_of("s") > published


def test_queue_endpoints_of_the_ha_module(ha):
    """As with nginx, every error is 404, and a message carries the number of its server."""
    ha.check("version", 200, b"hustmqha 1.7\n")
    ha.check("status.html", 200, b"ok\n")
    ha.check("autost", 200, b"")
    ha.check("stat_all", 200, b"[]")
    for path in ["nothing", "put", "put?queue=q", "get?queue=q&worker=worker1", "stat?queue=q", "worker?queue=q", "lock?queue=q&on=1",
                 "ack?queue=q&peer=0&token=0:1", "sub?queue=q&idx=1", "stat", "evget", "evsub?queue=q"]:  # fmt: skip
        status = 412 if path.startswith("ack") else 404
        ha.check(path, status, b"")
    ha.check("put?queue=q&item=one", 200, b"")
    ha.check("put?queue=q", 200, b"", method="PUT", data=b"two")
    ha.check("put?queue=q&priori=2", 200, b"", method="POST", data=b"three")
    ha.check("put?queue=q", 405, method="DELETE")
    stat = json.loads(ha.check("stat?queue=q", 200))
    assert list(stat) == ["queue", "type", "ready", "max", "lock", "si", "ci", "tm", "unacked", "timeout"]
    assert (stat["ready"], json.loads(ha.check("stat_all", 200))) == ([2, 0, 1], [stat])
    status, headers, body = request(ha.port, "GET", "/get?queue=q&worker=worker1&ack=0")
    assert (status, body, headers["Ack-Peer"]) == (200, b"three", "0")
    token = headers["Ack-Token"]
    ha.check(f"ack?queue=q&peer=1&token={token}", 404)
    ha.check(f"ack?queue=q&peer=0&token={token}", 200, b"")
    ha.check(f"ack?queue=q&peer=0&token={token}", 404, b"")
    ha.check("get?queue=q&worker=worker1", 200, b"one", Ack_Token=None, Ack_Peer=None)
    assert [one["w"] for one in json.loads(ha.check("worker?queue=q", 200))] == ["worker1"]
    for path, status in [("timeout?queue=q&minute=7", 200), ("timeout?queue=q&minute=256", 404), ("lock?queue=q&on=2", 404),
                         ("max?queue=q&num=1", 200), ("put?queue=q&item=x", 404), ("max?queue=q&num=x", 404), ("max?queue=q&num=0", 200),
                         ("lock?queue=q&on=1", 200), ("put?queue=q&item=x", 404), ("max?queue=q&num=1", 404), ("lock?queue=q&on=0", 200),
                         ("purge?queue=q&priori=3", 404), ("purge?queue=q&priori=0", 200), ("stat?queue=q", 404)]:  # fmt: skip
        ha.check(path, status)
    ha.check("pub?queue=s&item=one", 200, b"", Count=None)
    ha.check("pub?queue=s", 200, b"", method="POST", data=b"two")
    ha.check("sub?queue=s&idx=2", 200, b"two")
    ha.check("sub?queue=s&idx=3", 404, b"")


@pytest.mark.long
def test_evget_and_evsub_redirect_to_the_message(ha, server):
    """As many clients wake as there are messages. A subscriber that has read everything waits for the next."""
    query = "queue=ev&worker=worker1&ack=false"
    first, second = ha.send(f"evget?{query}"), None
    wait_until(lambda: server.call("QSTAT", "ev"), "it waits")
    second = ha.send(f"evget?{query}")
    ha.check("put?queue=ev&item=one", 200)
    status, headers, _ = first.result()
    assert (status, headers["Location"]) == (307, f"/get?{query}")
    assert request(ha.port, "GET", headers["Location"])[2] == b"one"
    ha.check("put?queue=ev&item=two", 200)
    status, headers, _ = second.result()
    assert (status, request(ha.port, "GET", headers["Location"])[2]) == (307, b"two")
    direct = ha.send(f"evget?{query}&direct=true")
    ha.check("put?queue=ev&item=three", 200)
    status, headers, body = direct.result()
    assert (status, headers["Ack-Peer"], body) == (200, "0", b"three")
    reader = ha.send("evsub?queue=evs&idx=1")
    ha.check("pub?queue=evs&item=news", 200)
    status, headers, _ = reader.result()
    assert (status, headers["Location"]) == (307, "/sub?queue=evs&idx=1")
    ha.check(headers["Location"][1:], 200, b"news")
    next_one = ha.send("evsub?queue=evs&idx=2")
    ha.check("evsub?queue=evs&idx=7", 403, b"", Index="0-1")
    ha.check("pub?queue=evs&item=more", 200)
    assert next_one.result()[0] == 307
    server.call("CONFIG", "SET", "hustmq-ha-timeout", WAIT_SECONDS)
    ha.check("evget?queue=ev&worker=worker1", 404, b"")
    ha.check("evsub?queue=evs&idx=3", 404, b"")


def test_a_user_without_permission_is_refused_and_blocks_no_other_client(ha, server):
    admin = server.connect()
    ha.check("put?queue=mine&item=one", 200)
    ha.check("evget?queue=mine&direct=true", 404, b"")
    assert admin.call("QLEN", "mine") == 1
    caller = ha.send("do_get?queue=mine", "POST", b"x")
    wait_until(lambda: json.loads(ha.check("do_get_status", 200))["unassigned_tasks"] == 1, "the task waits")
    assert admin.call("ACL", "SETUSER", "default", "resetkeys", "~yours") == b"OK"
    ha.check("evget?queue=mine&worker=worker1", 404, b"")
    ha.check("do_get?queue=mine", 404, b"", method="POST", data=b"x")
    task = ha.send("do_post", "POST")
    wait_until(lambda: json.loads(ha.check("do_post_status", 200))["cache_workers"] == 1, "the worker gets no task")
    assert admin.call("ACL", "SETUSER", "default", "allkeys") == b"OK"
    other = ha.send("do_get?queue=yours", "POST", b"y")
    status, headers, body = task.result()
    assert (status, headers["Queue"], body) == (200, "yours", b"y")
    ha.check(f"do_post?token={headers['Token']}", 200, method="POST", data=b"z")
    assert other.result()[2] == b"z"
    status, headers, body = request(ha.port, "POST", "/do_post")
    assert (status, body) == (200, b"x")
    ha.check(f"do_post?token={headers['Token']}", 200, method="POST", data=b"done")
    assert caller.result()[2] == b"done"


@pytest.mark.long
def test_do_get_and_do_post_in_either_order(ha, server):
    figures = lambda: (json.loads(ha.check("do_get_status", 200)), json.loads(ha.check("do_post_status", 200)))
    idle = (
        {"unassigned_tasks": 0, "assigned_tasks": 0, "free_tasks": 1024, "total": 1024},
        {"cache_workers": 0, "free_workers": 1024, "total": 1024},
    )
    assert figures() == idle
    ha.check("do_get?queue=add", 405)
    ha.check("do_post", 405)
    ha.check("do_get?queue=add", 404, method="POST", data=b"")
    ha.check("do_get", 404, method="POST", data=b"x")
    ha.check("do_post?token=1", 404, method="POST", data=b"x")
    caller = ha.send("do_get?queue=add", "POST", b"1 2")
    wait_until(lambda: figures()[0]["unassigned_tasks"] == 1, "the task waits")
    status, headers, body = request(ha.port, "POST", "/do_post")
    assert (status, headers["Queue"], body) == (200, "add", b"1 2")
    assert figures()[0]["assigned_tasks"] == 1
    ha.check(f"do_post?token={headers['Token']}", 200, b"", method="POST", data=b"3")
    assert (caller.result()[0], caller.result()[2]) == (200, b"3")
    ha.check(f"do_post?token={headers['Token']}", 404, b"", method="POST", data=b"3")
    worker = ha.send("do_post?queue=late", "POST")
    wait_until(lambda: figures()[1]["cache_workers"] == 1, "the worker waits")
    caller = ha.send("do_get?queue=late", "POST", b"x")
    status, headers, _ = worker.result()
    ha.check(f"do_post?token={headers['Token']}", 200, b"", method="POST", data=b"y")
    assert (status, caller.result()[2]) == (200, b"y")
    server.call("CONFIG", "SET", "hustmq-ha-timeout", WAIT_SECONDS)
    ha.check("do_get?queue=add", 408, b"", method="POST", data=b"x")
    ha.check("do_post", 408, b"", method="POST")
    assert figures() == idle


@pytest.mark.long
def test_any_member_serves_the_ha_module(cluster):
    apis = []
    for node in cluster.nodes:
        port = free_port()
        assert node.call("CONFIG", "SET", "hustmq-ha-port", port) == b"OK"
        apis.append(Api(port, "/"))
    waiting = apis[1].send("evget?queue=q&worker=worker1")
    wait_until(lambda: cluster.leader().call("QSTAT", "q"), "it waits")
    apis[2].check("put?queue=q&item=hello", 200)
    status, headers, _ = waiting.result()
    assert (status, request(apis[1].port, "GET", headers["Location"])[2]) == (307, b"hello")
    caller = apis[1].send("do_get?queue=t", "POST", b"x")
    status, headers, _ = apis[2].send("do_post", "POST").result()
    apis[0].check(f"do_post?token={headers['Token']}", 200, method="POST", data=b"y")
    assert (status, caller.result()[2]) == (200, b"y")
