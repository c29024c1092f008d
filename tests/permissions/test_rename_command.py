"""`rename-command` renames or disables a command in every protocol."""

import boto3
import botocore.config
import botocore.exceptions
import pika
import pytest

from tests.harness import Refused, run_larder, wait_until

SECRET = "b840fc02d524045429941cc15f59e41cb7be6c52"


@pytest.fixture
def start_with(start_server, tmp_path):
    """A function that starts a server with these lines as its redis.conf."""

    def start(*lines, **options):
        path = tmp_path / "redis.conf"
        path.write_text("\n".join(lines))
        return start_server("--config", path, **options)

    return start


def is_unknown(reply):
    return isinstance(reply, Refused) and "unknown" in str(reply).lower()


@pytest.mark.parametrize("new_name", ['""', SECRET])
def test_old_name_works_nowhere(start_with, new_name):
    server = start_with(f"rename-command FLUSHALL {new_name}", http=True)
    server.call("SET", "k", "v")
    assert is_unknown(server.call("flushall"))
    assert is_unknown(server.call("EVAL", "return redis.call('FLUSHALL')", 0))
    assert is_unknown(server.call("LEVEL", "quorum", "FLUSHALL"))
    with server.connect() as connection:
        assert "EXECABORT" in str(connection.pipeline([["MULTI"], ["FLUSHALL"], ["EXEC"]])[2])
    client = server.http()
    assert client.request("POST", "/v1/command", ["FLUSHALL"]).status == 403
    assert client.request("POST", "/v1/flushall").status == 403
    assert client.request("POST", "/v1/multi-exec", [["FLUSHALL"]]).status == 403
    assert "error" in client.request("POST", "/v1/pipeline", [["FLUSHALL"]]).json()[0]
    assert client.request("POST", "/v1/allowed", [["FLUSHALL"], ["FLUSHDB"]]).json() == [False, True]
    assert server.call("GET", "k") == b"v"


def test_new_name_works_everywhere(start_with):
    server = start_with(f"rename-command INCR {SECRET}", "rename-command CONFIG cfg", http=True)
    assert server.call(SECRET.upper(), "n") == 1
    assert server.call("EVAL", f"return redis.call('{SECRET}', 'n')", 0) == 2
    with server.connect() as connection:
        assert connection.pipeline([["MULTI"], [SECRET, "n"], ["EXEC"]])[2] == [3]
    assert server.http().request("POST", "/v1/command", [SECRET, "n"]).json() == {"result": 4}
    assert server.call("cfg", "GET", "timeout") == [b"timeout", b"0"]
    assert server.call("cfg", "HELP")[0].startswith(b"CONFIG")


def test_renamed_commands_block_and_obey_acl_rules_by_their_old_names(start_with):
    lines = ["rename-command BLPOP take", "rename-command SORT order", "rename-command DEL drop"]
    server = start_with(*lines, "user ann on >pw ~* +@all -del")
    with server.connect("ann", "pw") as ann:
        ann.send(b"take list 0\r\n")
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1", "the client blocks")
        server.call("RPUSH", "list", "1", "2")
        assert ann.read() == [b"list", b"1"]
        assert ann.call("order", "list", "BY", "weight*") == [b"2"]
        assert "NOPERM" in str(ann.call("drop", "list"))


def test_server_shows_neither_name(start_with):
    server = start_with(f"rename-command FLUSHALL {SECRET}")
    for command in ["COMMAND", "COMMAND LIST", "COMMAND DOCS", "CONFIG GET *", "CONFIG GET rename-command"]:
        reply = str(server.call(*command.split()))
        assert "b'flushall'" not in reply
        assert SECRET not in reply
    assert server.call("COMMAND", "COUNT") == len(server.call("COMMAND"))
    assert server.call("COMMAND", "INFO", "flushall") == [None]
    assert isinstance(server.call("CONFIG", "SET", "rename-command", ""), Refused)
    assert SECRET not in server.log()


def test_routes_that_need_a_disabled_command_are_refused(start_with):
    names = ["DEL", "GETVER", "SUBSCRIBE", "MULTI", "GETJOB", "HUSTDB", "AUTH"]
    server = start_with(*(f'rename-command {name} ""' for name in names), http=True, password="pw")
    client = server.http()
    assert client.request("PUT", "/v1/kv/k", b"v").status == 204
    for target in ["DELETE /v1/kv/k", "GET /v1/kv/k", "GET /v1/subscribe/news", "GET /v1/queues/q/stream"]:
        assert server.http().request(*target.split()).status == 403, target
    assert client.request("POST", "/v1/multi-exec", [["PING"]]).status == 403
    assert client.request("GET", "/hustdb/del?key=k").status >= 400
    assert client.request("GET", "/v1/get/k").json() == {"result": "v"}


def test_s3_and_amqp_are_refused_without_their_commands(start_with):
    server = start_with('rename-command BLOB ""', 'rename-command AMQP ""', s3=True, amqp=True)
    config = botocore.config.Config(signature_version=botocore.UNSIGNED, retries={"total_max_attempts": 1})
    s3 = boto3.client("s3", endpoint_url=f"http://127.0.0.1:{server.s3_port}", region_name="us-east-1", config=config)
    with pytest.raises(botocore.exceptions.ClientError, match="AccessDenied"):
        s3.create_bucket(Bucket="files")
    with (
        pytest.raises(pika.exceptions.AMQPError, match="403"),
        pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.amqp_port)) as connection,
    ):
        connection.channel().queue_declare("jobs")
    assert server.call("PING") == b"PONG"


def test_amqp_refuses_only_the_operation_whose_command_is_disabled(start_with):
    server = start_with('rename-command QPURGE ""', amqp=True)
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.amqp_port)) as connection:
        channel = connection.channel()
        channel.queue_declare("jobs")
        channel.confirm_delivery()
        channel.basic_publish("", "jobs", b"job")
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="403"):
            channel.queue_delete("jobs")
        assert connection.channel().basic_get("jobs", auto_ack=True)[2] == b"job"


@pytest.mark.long
def test_forwarded_connections_use_the_new_names(start_cluster):
    cluster = start_cluster("--rename-command", "'flushall\nincr bump'", size=2)
    with cluster.follower().connect() as connection:
        assert connection.call("bump", "n") == 1
        assert is_unknown(connection.call("FLUSHALL"))
        assert connection.call("bump", "n") == 2


def test_commands_that_only_redis_has_may_be_disabled(start_with):
    names = ["SLAVEOF", "REPLICAOF", "SYNC", "PSYNC", "MODULE", "MIGRATE", "BGREWRITEAOF", "SHUTDOWN", "DEBUG", "KEYS"]
    server = start_with(*(f'rename-command {name} ""' for name in names))
    assert all(is_unknown(server.call(name)) for name in names)


def test_repeated_renames_and_unknown_commands_are_warnings(start_with):
    server = start_with("rename-command DEL a", 'rename-command TS.DEL ""', "rename-command del b")
    assert is_unknown(server.call("DEL", "k")) and is_unknown(server.call("a", "k"))
    assert server.call("b", "k") == 0
    assert "redis.conf:2: not applied: rename-command: there is no command `ts.del`" in server.log()
    assert "redis.conf:3: `del` is renamed twice" in server.log()


@pytest.mark.parametrize("value", ["no", "local"])
def test_enable_debug_command_disables_debug(start_with, value):
    server = start_with(f"enable-debug-command {value}", "rename-command DEBUG other")
    assert is_unknown(server.call("DEBUG", "HELP"))
    assert is_unknown(server.call("other", "HELP"))


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("rename-command FLUSHALL", "takes a command and its new name"),
        ("rename-command FLUSHALL GET", "the name of another command"),
        ("rename-command DEL a\nrename-command SET a", "the name of another command"),
    ],
)
def test_invalid_rename_is_an_error(tmp_path, lines, message):
    (tmp_path / "redis.conf").write_text(lines)
    done = run_larder("--config", tmp_path / "redis.conf", "config")
    assert done.returncode != 0
    assert message in done.stderr
