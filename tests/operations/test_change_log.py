"""Administrative changes are logged once, with their user, client, protocol and outcome, and without secrets."""

import json

import pytest

from tests.harness import Refused, wait_until
from tests.harness.broker import basic
from tests.harness.buckets import policy, statement
from tests.harness.http import Http
from tests.harness.s3_requests import error_of, send_signed
from tests.harness.s3_server import SECRET, RootKeyServer, s3_client
from tests.harness.shards import detach, spread

JSON_LOG = "--log-format json"
PASSWORD = "hunter2"


def names(text):
    return {name.strip() for name in text.split(",")}


# The commands with the flag `admin` that change nothing that others depend on. Any other one must be logged.
NOT_LOGGED = names("""
    ACCESSKEY GET, ACCESSKEY LIST, ACL DRYRUN, ACL GETUSER, ACL LIST, ACL LOG, ACL USERS, CLIENT IMPORT-SOURCE, CLIENT LIST,
    CLIENT NO-EVICT, CLIENT UNBLOCK, CLUSTER ADDSLOTS, CLUSTER ADDSLOTSRANGE, CLUSTER BUMPEPOCH,
    CLUSTER COUNT-FAILURE-REPORTS, CLUSTER DELSLOTS, CLUSTER DELSLOTSRANGE, CLUSTER FLUSHSLOTS, CLUSTER LINKS, CLUSTER MEET,
    CLUSTER REPLICATE, CLUSTER RESET, CLUSTER SAVECONFIG, CLUSTER SET-CONFIG-EPOCH, CLUSTER SETSLOT, CLUSTER VERIFY,
    COMMANDLOG GET, COMMANDLOG LEN, CONFIG GET, DEBUG ERROR, DEBUG OBJECT, DEBUG PROTOCOL, DEBUG SLEEP, DEBUG STRINGMATCH-LEN,
    FT.CONFIG GET, HOTKEYS GET, HUSTDB RESYNC, LATENCY DOCTOR, LATENCY GRAPH, LATENCY HISTOGRAM, LATENCY HISTORY, LATENCY LATEST, MODULE LIST,
    MONITOR, PFDEBUG DECODE, PFDEBUG ENCODING, PFDEBUG GETREG, PFDEBUG TODENSE, PFSELFTEST, PSYNC, QUOTA LIST, REPLCONF,
    SLOWLOG GET, SLOWLOG LEN, SLOWLOG WHY, SYNC, USERPOLICY GET, USERPOLICY LIST
""")
# The commands without that flag that are logged.
ALSO_LOGGED = names("""
    BLOB CREATE, BLOB DELCONFIG, BLOB DROP, BLOB HOLD, BLOB RETAIN, BLOB SET, BLOB SETCONFIG, FLUSHALL, FLUSHDB,
    FUNCTION DELETE, FUNCTION FLUSH, FUNCTION LOAD, FUNCTION RESTORE, SWAPDB
""")
# The commands that show their first argument. Any other one shows only keywords.
SHOW_ARGUMENTS = names("""
    ACCESSKEY ADD, ACCESSKEY DEL, ACL DELUSER, ACL SETUSER, BACKUP, BLOB BYPASS, BLOB CREATE, BLOB DELCONFIG, BLOB DROP,
    BLOB HOLD, BLOB RETAIN, BLOB SET, BLOB SETCONFIG, CLIENT KILL, CLIENT PAUSE, CLUSTER BLOBCOPIES, CLUSTER DETACH,
    CLUSTER FORGET, CLUSTER SPREAD, FUNCTION DELETE, QUOTA DEL, QUOTA SET, REPLICAOF, SLAVEOF, SWAPDB, USERPOLICY DEL,
    USERPOLICY SET
""")


class ChangeLog:
    """The administrative changes that some servers log from now on."""

    def __init__(self, *servers):
        self.servers, self.seen = servers, [0] * len(servers)
        self.take()

    def take(self):
        """Returns the new entries. A change is logged before its reply is sent, but the log is written by a thread."""
        entries = []
        for index, server in enumerate(self.servers):
            self.wait_for_log(server)
            lines = [line for line in server.log().splitlines() if '"administrative change"' in line]
            entries += [json.loads(line) | {"server": server} for line in lines[self.seen[index] :]]
            self.seen[index] = len(lines)
        return [entry for entry in entries if entry["change"] != "LATENCY RESET"]

    @staticmethod
    def wait_for_log(server):
        count = server.log().count("LATENCY RESET")
        assert isinstance(server.call("LATENCY", "RESET"), int)
        wait_until(lambda: count < server.log().count("LATENCY RESET"), "the log is written", timeout=10)

    def summary(self, *fields):
        return [tuple(entry.get(name) for name in ("change", "outcome", *fields)) for entry in self.take()]


def add_user(server, name, *rules):
    assert server.call("ACL", "SETUSER", name, "on", f">{PASSWORD}", *rules) == b"OK"


def http_as(server, user, port=None):
    http = Http(port or server.http_port)
    http.headers["authorization"] = basic(f"{user}:{PASSWORD}")
    return http


def test_every_administrative_command_of_the_table_is_logged_when_it_is_refused(start_server):
    server = start_server(JSON_LOG)
    add_user(server, "nobody", "-@all")
    rows = [row for top in server.call("COMMAND") for row in top[9] or [top] if b"no_auth" not in row[2]]
    rows = {row[0].decode().upper().replace("|", " "): row for row in rows}
    assert rows.keys() >= NOT_LOGGED | ALSO_LOGGED | SHOW_ARGUMENTS
    log = ChangeLog(server)
    with server.connect("nobody", PASSWORD) as client:
        for name, row in rows.items():
            reply = client.call(*name.split(), *["argument"] * (abs(row[1]) - len(name.split())))
            assert isinstance(reply, Refused) and reply.args[0].startswith("NOPERM"), name
    entries = log.take()
    expected = [
        name for name, row in rows.items() if (b"admin" in row[2] and name not in NOT_LOGGED) or name in ALSO_LOGGED
    ]
    expected.remove("LATENCY RESET")
    assert [entry["change"].replace(" argument", "").replace(" (redacted)", "") for entry in entries] == expected
    assert {
        name for name, entry in zip(expected, entries, strict=True) if "argument" in entry["change"]
    } == SHOW_ARGUMENTS
    authors = {(entry["user"], entry["protocol"], entry["outcome"], entry["error"]) for entry in entries}
    assert authors == {("nobody", "resp", "denied", "NOPERM")}


def test_changes_have_their_author_and_no_secret(start_server):
    server = start_server(JSON_LOG, "--rename-command SWAPDB", PASSWORD, password="root")
    add_user(server, "ann", "~*", "+@all")
    log = ChangeLog(server)
    document = policy(statement("Allow", "*", "GetObject", f"box/{PASSWORD}"))
    changes = [
        (f"ACL SETUSER bob on >{PASSWORD} ~a:* +get", "ACL SETUSER bob on >(redacted) ~a:* +get", "ok"),
        (f"ACL SETUSER bob {PASSWORD}", "ACL SETUSER bob (redacted)", "failed"),
        (f"ACCESSKEY ADD bob BOBKEY {PASSWORD}-key", "ACCESSKEY ADD bob BOBKEY (redacted)", "ok"),
        (f"CONFIG SET masterauth {PASSWORD} timeout 99", "CONFIG SET masterauth (redacted) timeout 99", "ok"),
        (f"CONFIG SET {PASSWORD} {PASSWORD}", "CONFIG SET (redacted) (redacted)", "failed"),
        ("QUOTA SET user-connections bob 5", "QUOTA SET user-connections bob 5", "ok"),
        ("BLOB CREATE box", "BLOB CREATE box", "ok"),
        (["BLOB", "SETCONFIG", "box", "policy", document], "BLOB SETCONFIG box POLICY (redacted)", "ok"),
        ("function flush async", "FUNCTION FLUSH ASYNC", "ok"),
        (f"{PASSWORD} 0 1", "SWAPDB 0 1", "ok"),
        ("ACL LOG RESET", "ACL LOG RESET", "ok"),
        ("SAVE", "SAVE", "ok"),
        ("LEVEL ALL ACL DELUSER bob", "ACL DELUSER bob", "ok"),
        ("ACL DELUSER ann", "ACL DELUSER ann", "ok"),
    ]
    with server.connect("ann", PASSWORD) as client:
        address = client.call("CLIENT", "INFO").split(b" addr=")[1].split()[0].decode()
        client.pipeline([["SET", "a", 1], ["ACL", "LOG"], ["CONFIG", "GET", "port"]])
        client.pipeline([command.split() if isinstance(command, str) else command for command, _, _ in changes])
    expected = [(change, outcome, "ann", address, "resp") for _, change, outcome in changes]
    assert log.summary("user", "client", "protocol") == expected
    assert PASSWORD not in server.log()
    assert server.call("BLOB", "CREATE", "box").args[0].startswith("BUCKETEXISTS")
    assert log.take() == []
    with server.connect() as client:
        client.pipeline([["RESET"], ["FLUSHALL"]])
    assert log.summary("user") == [("FLUSHALL", "denied", "(not logged in)")]
    with server.connect() as client:
        client.send(b"SHUTDOWN\r\n")
        assert server.wait() == 0
    assert '"outcome":"ok","change":"SHUTDOWN"' in server.log()


def test_users_text_stays_on_one_line_and_can_be_hidden(start_server):
    server = start_server()
    server.call("ACL", "DELUSER", 'private\r\n" user="admin\x1b\N{LINE SEPARATOR}')
    add_user(server, "private", "~private:*", "+@all")
    wait_until(lambda: "ACL SETUSER" in server.log(), timeout=10)
    [line] = [line for line in server.log().splitlines() if "admin\\" in line]
    assert line.isascii() and line.isprintable() and line.count(' user="') == 1 and "ACL DELUSER" in line
    server.call("CONFIG", "SET", "hide-user-data-from-log", "yes")
    with server.connect("private", PASSWORD) as client:
        client.call("ACL", "SETUSER", "private", "~private:more")
        client.call("CONFIG", "SET", "timeout", "private")
    wait_until(lambda: 'change="CONFIG SET timeout (redacted)"' in server.log(), timeout=10)
    hidden = server.log().split("hide-user-data-from-log")[-1]
    assert "private" not in hidden and 'change="ACL SETUSER (redacted) (redacted)"' in hidden


def check_transactions_and_scripts(server, log):
    add_user(server, "ann", "~*", "+@all", "-flushall")
    log.take()
    with server.connect("ann", PASSWORD) as client:
        swap = ["SWAPDB", 1, 2]
        client.pipeline([["SET", "a", 1], ["MULTI"], ["GET", "a"], swap, ["SWAPDB", 1, 99], ["EXEC"], ["GET", "a"]])
        client.pipeline([["MULTI"], swap, ["DISCARD"]])
        client.pipeline([["MULTI"], swap, ["FLUSHALL"], ["EXEC"]])
        client.pipeline([["WATCH", "a"], ["SET", "a", 2], ["MULTI"], swap, ["EXEC"]])
        assert log.summary("error", "within", "user") == [
            ("SWAPDB 1 2", "ok", None, "transaction", "ann"),
            ("SWAPDB 1 99", "failed", "ERR", "transaction", "ann"),
            ("FLUSHALL", "denied", "NOPERM", "transaction", "ann"),
            ("SWAPDB 1 2", "failed", "WATCH", "transaction", "ann"),
        ]
        script = "redis.call('SET', 'b', 1) redis.call('SWAPDB', 1, 2)"
        client.pipeline([["EVAL", script, 0], ["MULTI"], ["EVAL", script, 0], ["EXEC"]])
        client.call("EVAL", "redis.call('FLUSHALL')", 0)
        client.call("EVAL", "redis.call('ACL', 'DELUSER', 'ann')", 0)
        # This change is undone.
        client.call("EVAL", f"#!lua flags=atomic\n{script} error('stop')", 0)
        assert log.summary("within", "user", "protocol") == [
            ("SWAPDB 1 2", "ok", "script", "ann", "resp"),
            ("SWAPDB 1 2", "ok", "script", "ann", "resp"),
            ("FLUSHALL", "denied", "script", "ann", "resp"),
            ("ACL DELUSER ann", "failed", "script", "ann", "resp"),
        ]
        client.send(b"CLIENT REPLY SKIP\r\nSWAPDB 1 99\r\n")
        assert client.call("PING") == b"PONG"
        assert log.summary() == [("SWAPDB 1 99", "failed")]


def test_changes_in_transactions_and_scripts_are_logged_once(start_server):
    server = start_server(JSON_LOG)
    check_transactions_and_scripts(server, ChangeLog(server))


def check_http(server, log):
    add_user(server, "ann", "~*", "+@all")
    add_user(server, "tagged", "amqp-tags=administrator")
    add_user(server, "plain", "amqp-tags=management")
    log.take()
    native = http_as(server, "ann")
    assert native.request("POST", "/v1/command", ["CONFIG", "SET", "timeout", "99"]).status == 200
    assert native.request("POST", "/v1/command", ["EVAL", "redis.call('SWAPDB', 1, 2)", 0]).status == 200
    assert sorted(log.summary("user", "protocol")) == [
        ("CONFIG SET timeout 99", "ok", "ann", "http"),
        ("SWAPDB 1 2", "ok", "ann", "http"),
    ]
    tagged, plain = (http_as(server, user, server.ports["amqp-http"]) for user in ("tagged", "plain"))
    body = {"password": PASSWORD, "tags": ""}
    assert tagged.request("PUT", "/api/users/bob", body).status == 201
    [entry] = log.take()
    assert entry["change"].startswith("ACL SETUSER bob ") and entry["client"].startswith("127.0.0.1:")
    assert (entry["user"], entry["protocol"], entry["outcome"]) == ("tagged", "amqp-http", "ok")
    assert plain.request("PUT", "/api/users/bob", body).status in (401, 403)
    assert tagged.request("PUT", "/api/users/bob", {"password": PASSWORD}).status == 400
    assert log.summary("user") == [
        ("PUT /api/users bob", "denied", "plain"),
        ("PUT /api/users bob", "failed", "tagged"),
    ]
    admin = http_as(server, "ann", server.ports["amqp-http"])
    assert admin.request("PUT", "/api/vhosts/shop").status == 201
    assert admin.request("PUT", "/api/queues/shop/orders", {}).status == 201
    assert admin.request("GET", "/api/users").status == 200
    rule = {"pattern": ".*", "definition": {"max-length": 5}}
    assert admin.request("PUT", "/api/policies/shop/short", rule).status == 201
    assert log.summary("user") == [("PUT /api/vhosts shop", "ok", "ann"), ("PUT /api/policies shop short", "ok", "ann")]
    assert PASSWORD not in server.log()


def test_http_and_the_management_api_name_their_users(start_server):
    server = start_server(JSON_LOG, http=True, amqp=True, ports=["amqp-http"])
    check_http(server, ChangeLog(server))


def test_s3_and_the_admin_api_name_their_users(start_server):
    server = start_server(JSON_LOG, kind=RootKeyServer)
    for user, attached in (("ann", "consoleAdmin"), ("bob", "readonly")):
        assert server.call("ACL", "SETUSER", user, "on", "s3-user", f"s3-policy={attached}") == b"OK"
        server.call("ACCESSKEY", "ADD", user, f"{user}-key", SECRET)
    log, ann, bob = ChangeLog(server), server.client("ann-key"), server.client("bob-key")
    server.client().create_bucket(Bucket="box", ObjectLockEnabledForBucket=True)
    server.client().create_bucket(Bucket="box")
    [entry] = log.take()
    assert entry["change"].startswith("BLOB CREATE box OBJECTLOCK") and entry["user"] == "root key"
    document = policy(statement("Allow", "*", "GetObject", "box/*"))
    ann.put_object(Bucket="box", Key="a", Body=b"text")
    ann.put_bucket_policy(Bucket="box", Policy=document)
    assert error_of(bob.put_bucket_policy, Bucket="box", Policy=document) == "AccessDenied"
    ann.put_object_legal_hold(Bucket="box", Key="a", LegalHold={"Status": "ON"})
    ann.put_object_acl(Bucket="box", Key="a", ACL="private")
    assert log.summary("user", "protocol") == [
        ("BLOB SETCONFIG box POLICY (redacted)", "ok", "ann", "s3"),
        ("BLOB SETCONFIG box POLICY (redacted)", "denied", "bob", "s3"),
        ("BLOB HOLD box a ON", "ok", "ann", "s3"),
        ("PutObjectAcl box a", "ok", "ann", "s3"),
    ]
    remove = "/minio/admin/v3/remove-user?accessKey="
    assert send_signed(server, "GET", "/minio/admin/v3/user-info?accessKey=bob", key="ann-key").status == 200
    assert send_signed(server, "DELETE", f"{remove}ann", key="bob-key").status == 403
    assert send_signed(server, "DELETE", f"{remove}absent", key="ann-key").status == 404
    assert send_signed(server, "DELETE", f"{remove}bob", key="ann-key").status == 200
    assert log.summary("user", "protocol") == [
        ("remove-user ann", "denied", "bob", "s3"),
        ("remove-user absent", "failed", "ann", "s3"),
        ("ACL DELUSER bob", "ok", "ann", "s3"),
    ]
    assert SECRET not in server.log()


@pytest.mark.long
def test_a_change_through_a_follower_is_logged_once(start_cluster):
    cluster = start_cluster(JSON_LOG, s3=True, amqp=True, ports=["amqp-http"])
    follower, log = cluster.follower(), ChangeLog(*cluster.nodes)
    check_transactions_and_scripts(follower, log)
    check_http(follower, log)
    follower.call("ACCESSKEY", "ADD", "ann", "ann-key", SECRET)
    log.take()
    s3_client(follower.s3_port, "ann-key").create_bucket(Bucket="box")
    assert [(entry["user"], entry["protocol"]) for entry in log.take()] == [("ann", "s3")]

    spread(cluster, 3, 2)
    assert [entry["outcome"] for entry in log.take()] == ["ok"]
    changes = [
        "ACL SETUSER eve",
        "CONFIG SET timeout 98",
        "CLUSTER BLOBCOPIES 2",
        "FUNCTION FLUSH",
        "FLUSHDB",
        "FLUSHALL",
    ]
    with follower.connect() as client:
        address = client.call("CLIENT", "INFO").split(b" addr=")[1].split()[0].decode()
        client.pipeline([["SELECT", 3], *(command for change in changes for command in (["GET", "a"], change.split()))])
    assert log.summary("client", "server") == [(change, "ok", address, follower) for change in changes]
    detach(cluster, 4)
    log.take()
    script = ["EVAL", "redis.call('FLUSHDB')", 0]
    for node in cluster.nodes:
        with node.connect() as client:
            client.pipeline([["SELECT", 4], script])
        assert http_as(node, "ann").request("POST", "/v1/command?db=4", script).status == 200
        assert sorted(log.summary("protocol")) == [("FLUSHDB", "ok", "http"), ("FLUSHDB", "ok", "resp")]
    member = cluster.member_id(follower)
    assert follower.call("CLUSTER", "FAILOVER", "TO", member) == b"OK"
    assert log.summary() == [(f"CLUSTER FAILOVER TO {member}", "ok")]
