"""Credentials end when they are revoked, and no log shows them."""

import pytest

from tests.harness import Http, Refused, wait_until
from tests.harness.catalog import change
from tests.harness.shards import groups

WARNING = "clients need no password, because `aclfile`"


@pytest.mark.parametrize("rules", ["off", "resetpass >new"])
def test_an_open_http_connection_needs_a_valid_password_for_each_request(start_server, rules):
    server = start_server(http=True, ports=["amqp-http"], password="root")
    assert server.call("ACL", "SETUSER", "ann", "on", ">old", "~*", "&*", "+@all") == b"OK"
    clients = {"/v1/ping": server.http(), "/api/overview": Http(server.ports["amqp-http"])}
    for path, client in clients.items():
        assert client.request("GET", path, authorization="Bearer ann:old").status == 200
    assert server.call("ACL", "SETUSER", "ann", *rules.split()) == b"OK"
    for path, client in clients.items():
        assert client.request("GET", path, authorization="Bearer ann:old").status == 401
        assert client.request("GET", path, authorization="Bearer root").status == 200


def test_an_open_http_connection_needs_a_password_that_was_set_meanwhile(start_server):
    server = start_server(http=True)
    client = server.http()
    assert client.request("GET", "/v1/ping").status == 200
    assert server.call("CONFIG", "SET", "requirepass", "new") == b"OK"
    assert client.request("GET", "/v1/ping").status == 401


def test_a_login_as_guest_does_not_pass_to_the_next_request(start_server):
    client = Http(start_server(ports=["amqp-http"], password="root").ports["amqp-http"])
    assert client.request("GET", "/api/overview", authorization="Bearer guest:root").status == 200
    assert client.request("GET", "/api/overview").status == 401


@pytest.mark.long
def test_a_password_ends_on_http_connections_to_every_node(start_cluster):
    cluster = start_cluster(http=True)
    change(cluster.leader(), "ACL", "SETUSER", "ann", "on", ">old", "~*", "+@all")
    clients = [node.http() for node in cluster.nodes]

    def statuses():
        return {client.request("GET", "/v1/get/k", authorization="Bearer ann:old").status for client in clients}

    wait_until(lambda: statuses() == {200}, "the user can log in")
    change(cluster.leader(), "ACL", "SETUSER", "ann", "off")
    wait_until(lambda: statuses() == {401}, "the user is refused")


def test_an_acl_file_that_leaves_the_server_open_is_reported(start_server, tmp_path):
    file = tmp_path / "users.acl"
    file.write_text("")
    assert WARNING in start_server("--aclfile", file).log()
    assert WARNING not in start_server("--aclfile", file, password="root").log()
    file.write_text("user default on nopass ~* +@all\n")
    server = start_server("--aclfile", file)
    assert WARNING not in server.log()
    file.write_text("")
    assert server.call("ACL", "LOAD") == b"OK"
    wait_until(lambda: WARNING in server.log(), "the warning is logged")


@pytest.mark.parametrize(
    "command",
    [
        "LEVEL ALL ACL SETUSER bob >hush",
        "LEVEL ONE AUTH hush",
        "LEVEL ONE HELLO 2 AUTH bob hush",
        "LEVEL QUORUM CONFIG SET masterauth hush",
        "LEVEL ONE ACL DRYRUN default AUTH hush",
        "COMMAND GETKEYS MIGRATE host 1 key 0 1 AUTH hush",
        "CONFIG SET maxmemory 0 hustdb-binlog-auth user:hush",
        "CONFIG SET amqp-default-pass hush s3-root-password hush backup-s3-secret-key hush cluster-secret hush",
    ],
)
def test_monitor_and_the_slow_log_show_no_secret(server, command):
    assert server.call("CONFIG", "SET", "slowlog-log-slower-than", 0) == b"OK"
    with server.connect() as monitor:
        assert monitor.call("MONITOR") == b"OK"
        server.call(*command.split())
        server.call("ECHO", "end")
        assert b"hush" not in b"".join(iter(lambda: (line := monitor.read()).endswith(b'"end"') or line, True))
    log = str(server.call("SLOWLOG", "GET", -1))
    assert "(redacted)" in log and "hush" not in log


def test_a_trial_shows_key_names_only_to_users_who_may_read_them(start_cluster):
    node = start_cluster(size=1).nodes[0]
    change(node, "ACL", "SETUSER", "ann", "on", ">pw", "~ann:*", "+@all")
    assert node.call("CLUSTER", "SPREAD", 2, "TRY") == b"OK"
    with node.connect() as client:
        client.pipeline([["SELECT", 2], ["QSET", "private", "DEADTO", "other"]])
    wait_until(lambda: groups(node)["databases"][0]["would-refuse"] == 1, "the command is counted")
    assert b"private" in groups(node)["databases"][0]["last-refusal"]
    shown = str(node.connect("ann", "pw").call("CLUSTER", "GROUPS"))
    assert "CROSSSLOT" in shown and "private" not in shown
    assert "private" not in str(node.connect("ann", "pw").call("HEALTH"))


def test_blobs_need_permission_for_database_0_whichever_is_selected(start_server):
    server = start_server(http=True, s3=True)
    assert server.call("BLOB", "CREATE", "files") and server.call("BLOB", "PUT", "files", "a", "private")
    for name, databases in [("ann", "2"), ("bob", "0,2")]:
        assert server.call("ACL", "SETUSER", name, "on", ">pw", "~*", "+@all", f"db={databases}") == b"OK"
    ann, bob, http = server.connect("ann", "pw"), server.connect("bob", "pw"), server.http()
    assert ann.call("SELECT", 2) == bob.call("SELECT", 2) == b"OK"
    for command in ["GET files a", "DEL files a", "PUT files b x", "SET files acl public-read", "BUCKETS"]:
        assert ann.call("BLOB", *command.split()) == Refused("NOPERM No permissions to access database"), command
    assert "No permissions" in str(ann.call("EVAL", "return redis.call('BLOB', 'GET', 'files', 'a')", 0))
    for method, path in [("GET", ""), ("GET", "/files"), ("GET", "/files/a"), ("DELETE", "/files/a")]:
        assert http.request(method, f"/v1/blobs{path}?db=2", authorization="Bearer ann:pw").status == 403
    assert http.request("POST", "/v1/share/files/a?db=2", authorization="Bearer ann:pw").status == 403
    assert bob.call("BLOB", "GET", "files", "a") == b"private"
