"""Import and export of RabbitMQ's definitions.

`definitions.json` was exported by RabbitMQ 3.10.8. The password of each user in it is NAME-secret.
"""

import contextlib
import json
import pathlib
import random
import re
import shutil

import pytest
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker

from tests.amqp.support import DLX, drain
from tests.harness import Http
from tests.harness.broker import Broker, basic, open_channel
from tests.harness.programs import run_program

PATH = pathlib.Path(__file__).with_name("definitions.json")
FILE = json.loads(PATH.read_text())
POLICY = {"pattern": "^none$", "definition": {"max-length": 9}}


def load(api, definitions=FILE, path=""):
    reply = api.request("POST", f"/api/definitions{path}", definitions)
    assert reply.status == 200, reply
    return reply.json()


def user(name, regex=".*", vhost="/", **fields):
    """Definitions with one user that has the same expression for all three permissions."""
    permission = {"user": name, "vhost": vhost, "configure": regex, "write": regex, "read": regex}
    return {
        "vhosts": [{"name": vhost}],
        "users": [{"name": name, "password": "pw", **fields}],
        "permissions": [permission],
    }


def login(broker, name, vhost="shop"):
    return open_channel(broker, vhost, f"{name}:{name}-secret")


def is_allowed(broker, name, action, vhost="shop"):
    try:
        with login(broker, name, vhost) as channel:
            action(channel)
    except ChannelClosedByBroker as error:
        assert error.reply_code == 403
        return False
    except AMQPConnectionError:
        return False
    return True


def items(definitions, section):
    return sorted(json.dumps(item, sort_keys=True) for item in definitions[section])


def test_the_import_lists_what_it_leaves_out(api):
    report = load(api)
    skipped = sorted(
        (one["section"], one.get("name") or one.get("user") or one["destination"]) for one in report["skipped"]
    )
    assert skipped == [
        ("bindings", "log"),
        ("parameters", "cap"),
        ("parameters", "limits"),
        ("queues", "log"),
        ("users", "guest"),
    ]
    counts = {"vhosts": 3, "policies": 1, "exchanges": 3, "queues": 5, "bindings": 4, "users": 8, "permissions": 8}
    assert report["imported"] == counts | {"topic_permissions": 1}
    assert report["users"]["file"] is None and "only in memory" not in str(report["users"]["warnings"])


def test_an_application_runs_on_imported_definitions(broker, api):
    load(api)
    with login(broker, "shop") as channel:
        for key in ("order.new", "other"):
            channel.basic_publish("amq.topic", key, key.encode())
        for body in (b"1", b"2", b"3"):
            channel.basic_publish("shards", "key", body)
        channel.queue_declare("", exclusive=True, arguments={DLX: ""})
        assert drain(channel, "lost") == [b"other"]
    with login(broker, "worker") as channel:
        assert (drain(channel, "orders"), drain(channel, "mail.out")) == ([b"order.new"], [b"2", b"3"])


def test_no_permission_is_widened_over_amqp(broker, api):
    load(api)
    refused = [
        ("worker", "shop", lambda channel: channel.basic_get("lost")),
        ("worker", "shop", lambda channel: channel.queue_declare("mail.new")),
        ("worker", "shop", lambda channel: channel.queue_delete("orders")),
        ("worker", "shop", lambda channel: channel.basic_publish("", "orders", b"")),
        ("sender", "shop", lambda channel: channel.queue_declare("events")),
        ("sensor", "shop", lambda channel: channel.basic_publish("amq.topic", "order.new", b"")),
        ("picky", "/billing", lambda channel: channel.queue_declare("secret")),
        ("shop", "/", lambda channel: None),
        ("shop", "/billing", lambda channel: None),
        ("root-app", "shop", lambda channel: None),
        ("root-app", "1", lambda channel: None),
    ]
    assert [name for name, vhost, action in refused if is_allowed(broker, name, action, vhost)] == []
    assert is_allowed(broker, "sender", lambda channel: channel.basic_publish("events", "", b""))
    assert is_allowed(broker, "sensor", lambda channel: channel.basic_publish("amq.topic", "sensor.1", b""))
    assert is_allowed(broker, "picky", lambda channel: channel.queue_declare("open"), "/billing")
    assert is_allowed(broker, "root-app", lambda channel: channel.queue_delete("orders"), "/")
    assert is_allowed(broker, "legacy", lambda channel: channel.queue_declare("invoices.new"), "/billing")


def test_no_permission_is_widened_in_other_protocols(broker, api):
    load(api)
    for name in ("root-app", "ops"):
        connection = broker.connect(name, f"{name}-secret")
        for command in ("GET key", "KEYS *", "FLUSHDB", "ACL LIST", "AMQP TOPOLOGY amqp:topology", "PUBLISH a b"):
            assert "NOPERM" in str(connection.call(*command.split()))
        assert "NOPERM" in str(connection.call("QPURGE", "amq.vhost:/billing:invoices"))
        headers = {"authorization": basic(f"{name}:{name}-secret")}
        for method in ("GET", "POST"):
            assert api.request(method, "/api/definitions", FILE, headers).status == (200 if name == "ops" else 403)
    load(api, user("maker", tags="policymaker"))
    logins = {
        "ops:ops-secret": "shop",
        "shop:shop-secret": "shop",
        "maker:pw": "%2F",
        "root-app:root-app-secret": "%2F",
    }
    statuses = [
        api.request("PUT", f"/api/policies/{vhost}/p", POLICY, authorization=basic(who)).status
        for who, vhost in logins.items()
    ]
    assert statuses == [201, 403, 201, 403]


@pytest.mark.parametrize(
    ("regex", "key"),
    [
        (r"^amq\.vhost:", "amq.vhost:shop:q"),
        ("vhost", "amq.vhost:shop:q"),
        ("^a", "amqp:delayed:secret"),
        ("^amqp:topology$", "amqp:topology"),
        ("^.*+x", "x"),
        (r"^a\*$", "ab"),
        (r"^x\) \(~y$", "y"),
        ("(", "("),
    ],
)
def test_an_expression_does_not_reach_a_special_key(broker, api, regex, key):
    load(api, user("ann", regex))
    assert b"no permissions" in broker.call("ACL", "DRYRUN", "ann", "QSTAT", key)


@pytest.mark.long
def test_patterns_for_other_protocols_equal_their_expression_or_are_narrower(broker, api):
    rng = random.Random(1)
    atoms = [
        "x",
        "y",
        r"\.",
        ".",
        ".*",
        ".+",
        "x?",
        "y+",
        "[xy]",
        "[^x]",
        r"\d",
        "(x|y1)",
        "(?:^x|y$)",
        "(xy)*",
        "|",
        r"\*",
    ]
    names = sorted({"".join(rng.choices("xy1.*", k=rng.randint(1, 4))) for _ in range(80)})
    exact = 0
    for _ in range(80):
        regex = rng.choice(["^", "^", ""]) + "".join(rng.choices(atoms, k=rng.randint(1, 3))) + rng.choice(["$", ""])
        assert load(api, user("ann", regex, "shop"))["skipped"] == []
        allowed = {
            name for name in names if broker.call("ACL", "DRYRUN", "ann", "QPURGE", f"amq.vhost:shop:{name}") == b"OK"
        }
        expected = {name for name in names if re.search(regex, name)}
        assert allowed <= expected, regex
        exported = api.request("GET", "/api/definitions").json()["permissions"]
        assert [one["read"] for one in exported] == [regex]
        exact += allowed == expected
    assert 40 < exact < 80


def test_users_with_other_rules_are_not_changed(broker, api):
    assert broker.call("ACL", "SETUSER", "cache", "on", ">own", "(~* +get)") == b"OK"
    before = broker.call("ACL", "LIST")
    for name in ("cache", "default", "guest", "a b"):
        report = load(api, user(name))
        assert ([one["name"] for one in report["skipped"]], report["users"]) == ([name], None)
    assert broker.call("ACL", "LIST") == before


def test_a_second_import_replaces_only_the_permissions_that_it_names(broker, api):
    for regex, vhost in ((".*", "/"), (".*", "1"), (".*", "shop"), ("^q$", "/")):
        assert load(api, user("ann", regex, vhost, password="ann-secret"))["skipped"] == []
    allowed = [is_allowed(broker, "ann", lambda one: one.queue_declare("new"), vhost) for vhost in ("/", "1", "shop")]
    assert allowed == [False, True, True]


def test_passwords_survive_a_restart_with_an_acl_file(start_server, tmp_path):
    file = tmp_path / "users.acl"
    broker = start_server("--aclfile", file, kind=Broker, ports=["amqp-http"])
    with contextlib.closing(Http(broker.ports["amqp-http"])) as api:
        assert load(api)["users"]["file"] == str(file)
        for hashed in (
            {"password_hash": ""},
            {"password_hash": "A" * 48, "hashing_algorithm": "rabbit_password_hashing_md5"},
        ):
            assert "no usable password" in load(api, user("ann", **hashed))["skipped"][0]["reason"]
    broker.restart()
    assert is_allowed(broker, "worker", lambda channel: channel.basic_get("orders"))
    for name, password in (("worker", "wrong"), ("worker", ""), ("ann", ""), ("ann", "pw")):
        assert "WRONGPASS" in str(broker.connect().call("AUTH", name, password))
    assert broker.call("ACL", "SETUSER", "worker", "<worker-secret") == b"OK"
    assert not is_allowed(broker, "worker", lambda channel: None)


def test_an_export_has_what_was_imported(broker, api, start_server):
    load(api)
    with open_channel(broker, "shop") as channel:
        channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, "events")
        exported = api.request("GET", "/api/definitions").json()
    for section in ("policies", "exchanges", "queues", "bindings"):
        assert items(exported, section) == [item for item in items(FILE, section) if '"log"' not in item]
    for section in ("permissions", "topic_permissions"):
        assert items(exported, section) == [item for item in items(FILE, section) if '"guest"' not in item]
    users = {one["name"]: (one["password_hash"], one["tags"]) for one in FILE["users"] if one["name"] != "guest"}
    assert {one["name"]: (one["password_hash"], one["tags"]) for one in exported["users"]} == users
    with contextlib.closing(Http(start_server(kind=Broker, ports=["amqp-http"]).ports["amqp-http"])) as other:
        assert load(other, exported)["skipped"] == []
        assert other.request("GET", "/api/definitions").json() == exported


def test_an_export_does_not_open_the_default_exchange(broker, api):
    assert broker.call("ACL", "SETUSER", "ann", "on", ">pw", "+@queue", "%W~amq.*", "%R~seen") == b"OK"
    exported = api.request("GET", "/api/definitions").json()
    (permission,) = exported["permissions"]
    assert [bool(re.search(permission["write"], name)) for name in ("amq.topic", "amq.default")] == [True, False]
    assert (permission["read"], exported["users"][0]["password_hash"]) == ("^$", "")


def test_one_virtual_host_is_copied_into_another(api):
    load(api)
    exported = api.request("GET", "/api/definitions/shop").json()
    assert "users" not in exported and "vhost" not in exported["queues"][0]
    assert [api.request(method, "/api/definitions/copy", exported).status for method in ("GET", "POST")] == [404, 404]
    assert api.request("PUT", "/api/vhosts/copy").status == 201
    assert [one["section"] for one in load(api, exported | {"users": [{"name": "ann"}]}, "/copy")["skipped"]] == [
        "users"
    ]
    assert api.request("GET", "/api/definitions/copy").json() == exported


def test_bad_input_is_refused_or_listed(api):
    hosts = {"vhosts": [{"name": "new"}]}
    for body in (
        "",
        "{",
        "[]",
        {"other": []},
        hosts | {"queues": {}},
        hosts | {"users": [1]},
        hosts | {"topic_permissions": [{}]},
    ):
        assert api.request("POST", "/api/definitions", body).status == 400
    assert api.request("GET", "/api/vhosts/new").status == 404
    queues = [{"name": "q", "vhost": "3"}, {"name": "q", "vhost": "3", "durable": False}, {"name": "r", "vhost": "/3"}]
    queues += [{"vhost": "/"}, {"name": "", "vhost": "/"}, {"name": "q", "vhost": "none"}, {"name": "q"}]
    report = load(api, {"vhosts": [{"name": "3"}, {"name": "/3"}], "queues": queues, "padding": " " * (2 << 20)})
    assert (report["imported"], len(report["skipped"])) == ({"vhosts": 1, "queues": 1}, 7)


def test_a_file_that_is_not_json_is_refused_with_the_line(api):
    refused = api.request("POST", "/api/definitions", b'{"vhosts": [],\n"queues": [}')
    assert (refused.status, "line 2" in refused.json()["reason"]) == (400, True), refused


def test_the_import_names_the_member_that_has_the_users(start_cluster):
    cluster = start_cluster(size=2, ports=["amqp-http"])
    with contextlib.closing(Http(cluster.follower().ports["amqp-http"])) as api:
        stored = api.request("POST", "/api/definitions", user("ann")).json()["users"]
    assert stored["node"] == "all members"
    assert all(b"ann" in node.call("ACL", "USERS") for node in cluster.nodes)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("rabbitmqadmin"), reason="rabbitmqadmin is not installed")
def test_rabbitmqadmin_imports_and_exports(broker, tmp_path):
    for args in (["import", PATH], ["declare", "vhost", "name=new"], ["export", tmp_path / "out.json"]):
        run_program("rabbitmqadmin", "-H", broker.host, "-P", broker.ports["amqp-http"], *args)
    exported = json.loads((tmp_path / "out.json").read_text())
    assert [one["name"] for one in exported["vhosts"]] == ["/", "/billing", "new", "shop"]
    assert "not imported" in broker.log()
