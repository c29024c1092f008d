"""REPLICAOF with a real Redis: what it refuses, what clients see, expiry, authentication, TLS and the settings."""

import pika
import pytest

from tests.harness import Refused, ServerDied, run_larder, wait_until
from tests.harness.certificates import Authority
from tests.harness.gearman import ERROR, SUBMIT_JOB_BG, Gearman
from tests.harness.primary import Primary, catch_up, contents, follow, wait_for_error, wait_for_state

READ_ONLY = Refused("READONLY You can't write against a read only replica.")
LIBRARY = "#!lua name=lib\nredis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}"


@pytest.fixture
def primary(start_server):
    primary = start_server(kind=Primary)
    primary.call("SET", "theirs", 1)
    return primary


def test_info_and_role_show_the_link_until_the_promotion(server, primary):
    primary.call("FUNCTION", "LOAD", LIBRARY)
    follow(server, primary)
    with primary.connect() as writer:
        assert writer.pipeline([("SET", "more", 2), ("WAIT", 1, 0)]) == [b"OK", 1]
    assert (server.call("GET", "more"), server.call("FCALL", "one", 0)) == (b"2", 1)
    info, theirs = server.info("replication"), primary.info("replication")
    assert (info["role"], info["master_link_status"], info["master_replid"]) == ("slave", "up", theirs["master_replid"])
    assert (info["replicaof_loaded_keys"], info["replicaof_full_syncs"]) == ("1", "1")
    assert f"port={server.port}," in theirs["slave0"]
    assert server.call("ROLE")[:4] == [b"slave", b"127.0.0.1", primary.port, b"connected"]
    assert server.call("CONFIG", "GET", "replicaof") == [b"replicaof", b"127.0.0.1 %d" % primary.port]
    assert server.call("SLAVEOF", primary.host, primary.port) == b"OK Already connected to specified master"

    assert server.call("REPLICAOF", "NO", "ONE") == b"OK"
    primary.call("SET", "late", 3)
    wait_until(lambda: primary.info("replication")["connected_slaves"] == "0")
    server.restart(kill=True)
    assert server.call("ROLE") == [b"master", 0, []]
    assert (server.call("GET", "late"), server.call("INCR", "more")) == (None, 3)


def test_clients_cannot_write_in_any_protocol(start_server, primary):
    server = start_server(http=True, amqp=True, gearman=True)
    with server.connect() as blocked, server.connect() as queued:
        blocked.send(b"BLPOP list 0\r\n")
        assert queued.pipeline([("MULTI",), ("SET", "early", 1)]) == [b"OK", b"QUEUED"]
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1")
        follow(server, primary)
        primary.call("RPUSH", "list", "element")
        assert (blocked.read(), queued.call("EXEC")) == (READ_ONLY, [READ_ONLY])
        assert queued.pipeline([("MULTI",), ("DEL", "theirs"), ("DISCARD",)]) == [b"OK", READ_ONLY, b"OK"]
    for command in ["SET k v", "FLUSHALL", "ADDJOB queue body 0", "BLOB CREATE bucket", "FUNCTION FLUSH"]:
        assert server.call(*command.split()) == READ_ONLY, command
    assert "READONLY" in str(server.call("EVAL", "return redis.call('DEL', 'theirs')", 0))
    assert server.call("EVAL", "return redis.call('GET', 'theirs')", 0) == b"1"
    assert server.http().request("PUT", "/v1/kv/k", b"v").status == 503
    assert Gearman(server.gearman_port).request(SUBMIT_JOB_BG, "function", "", "body")[0] == ERROR
    with pytest.raises(pika.exceptions.AMQPError, match="read only replica"):
        pika.BlockingConnection(pika.ConnectionParameters(port=server.amqp_port)).channel().queue_declare("queue")
    assert contents(server) == contents(primary)


@pytest.mark.parametrize("command", [("SET", "mine", 1), ("FUNCTION", "LOAD", LIBRARY)])
def test_existing_data_is_replaced_only_on_request(server, primary, command):
    server.call(*command)
    assert "REPLACE" in str(server.call("REPLICAOF", primary.host, primary.port))
    assert server.call("ROLE")[0] == b"master"
    follow(server, primary, "REPLACE")
    assert (server.call("KEYS", "*"), server.call("FUNCTION", "LIST")) == ([b"theirs"], [])


def test_invalid_arguments_are_refused(server):
    for args in ["host 0", "host 65536", "host port", "host 1 FORCE", "NO ONE REPLACE", "host 1 REPLACE more"]:
        assert str(server.call("REPLICAOF", *args.split())).startswith("ERR "), args
    assert server.call("REPLICAOF", "two words", 1) == Refused("ERR Invalid master host")
    assert server.call("ROLE")[0] == b"master"


def test_only_the_primary_expires_keys(start_server, primary):
    server = start_server()
    follow(server, primary)
    primary.call("CONFIG", "SET", "repl-ping-replica-period", 3600)
    with primary.connect() as writer:
        writer.pipeline([("SET", "counter", 41, "PX", 10**6), ("SET", "gone", 1), ("WAIT", 1, 0)])
        server.kill()
        writer.pipeline(
            [("MULTI",), ("PEXPIRE", "counter", 50), ("INCR", "counter"), ("PERSIST", "counter"), ("EXEC",)]
        )
        writer.call("PEXPIRE", "gone", 50)
    wait_until(lambda: not primary.call("EXISTS", "gone"))
    server.start()
    catch_up(server, primary)
    assert (server.call("GET", "counter"), server.call("DBSIZE")) == (b"42", 2)


def test_another_primary_may_continue_the_stream_but_not_replace_the_keys(start_server, server, primary):
    successor, stranger = start_server(kind=Primary), start_server(kind=Primary)
    follow(server, primary)
    successor.call("REPLICAOF", primary.host, primary.port)
    wait_until(lambda: primary.info("replication").get("slave1", "").count("online"))
    with primary.connect() as writer:
        assert writer.pipeline([("SELECT", 3), ("INCR", "counter"), ("WAIT", 2, 0)])[-1] == 2
    primary.kill()
    successor.call("REPLICAOF", "NO", "ONE")
    successor.call("SET", "later", 1)
    follow(server, successor)
    assert successor.sync_counts() == (0, 1)
    assert contents(server) == contents(successor)

    assert server.call("REPLICAOF", stranger.host, stranger.port) == b"OK"
    assert "REPLACE" in wait_for_state(server, "failed")["replicaof_error"]
    assert contents(server) == contents(successor)


def test_full_sync_follows_when_the_backlog_is_too_short(server, primary):
    primary.call("CONFIG", "SET", "repl-backlog-size", "16kb")
    follow(server, primary)
    assert server.stop() == 0
    with primary.connect() as writer:
        writer.pipeline([("DEL", "theirs"), *(("SET", f"key{number}", "x" * 1000) for number in range(500))])
    server.start()
    catch_up(server, primary)
    assert primary.sync_counts() == (2, 0)
    assert contents(server) == contents(primary)


def test_link_authenticates_as_a_user_with_only_replication_commands(server, primary):
    primary.call("ACL", "SETUSER", "copier", "on", ">secret", "+psync", "+replconf")
    primary.call("CONFIG", "SET", "requirepass", "other")
    primary.password = "other"
    assert server.call("REPLICAOF", primary.host, primary.port) == b"OK"
    wait_for_error(server, "NOAUTH")
    server.call("CONFIG", "SET", "masteruser", "copier", "masterauth", "mistaken")
    wait_for_error(server, "WRONGPASS")
    server.call("CONFIG", "SET", "masterauth", "secret")
    catch_up(server, primary)
    assert server.call("GET", "theirs") == b"1"
    assert "secret" not in server.log()


def test_link_uses_tls_and_verifies_the_certificate(start_server, tmp_path):
    trusted, other = Authority(tmp_path / "trusted", "trusted"), Authority(tmp_path / "other", "other")
    certificate, key = trusted.sign("node")
    files = ["--tls-cert-file", certificate, "--tls-key-file", key]
    primary = start_server(*files, "--tls-ca-cert-file", trusted.certificate, kind=Primary, ports=["tls"], start=False)
    primary.flags += ["--tls-port", str(primary.ports["tls"])]
    primary.start()
    primary.call("SET", "theirs", "x" * 1_000_000)
    server = start_server(*files, "--tls-ca-cert-file", other.certificate, "--tls-replication")
    assert server.call("REPLICAOF", "localhost", primary.ports["tls"]) == b"OK"
    wait_for_error(server, "certificate")
    server.call("CONFIG", "SET", "tls-ca-cert-file", trusted.certificate)
    wait_for_state(server, "connected")
    primary.call("SET", "more", 2)
    catch_up(server, primary)
    assert contents(server) == contents(primary)
    tls = ["--source-cacert", trusted.certificate, "--source-cert", certificate, "--source-key", key]
    assert run_larder("verify", f"rediss://localhost:{primary.ports['tls']}", "-p", server.port, *tls).returncode == 0


def test_setting_takes_effect_once_and_never_discards_keys(start_server, primary, tmp_path):
    (tmp_path / "redis.conf").write_text(f"replicaof 127.0.0.1 {primary.port}\n")
    server = start_server("--config", tmp_path / "redis.conf")
    assert server.call("SET", "mine", 1) == READ_ONLY
    catch_up(server, primary)
    assert server.stop() == 0
    (tmp_path / "appendonly.aof").write_bytes(b"*2\r\n$3\r\nDEL\r\n$6\r\ntheirs\r\n")
    assert (
        "is a replica"
        in run_larder("import", tmp_path / "appendonly.aof", "--data-dir", server.dir, "--replace").stderr
    )
    server.start()
    assert (server.call("REPLICAOF", "NO", "ONE"), server.call("FLUSHALL")) == (b"OK", b"OK")
    server.restart()
    assert server.call("SET", "mine", 1) == b"OK"

    assert server.stop() == 0
    flags, server.flags = server.flags, ["--replicaof", "localhost", str(primary.port)]
    with pytest.raises(ServerDied, match=r"(?s)exit status 2.*Start without `replicaof`"):
        server.start()
    (tmp_path / "redis.conf").write_text(f"replicaof localhost {primary.port}\n")
    server.flags = flags
    server.start()
    assert (server.call("ROLE")[0], server.call("KEYS", "*")) == (b"master", [b"mine"])
    assert "is not applied" in server.log()


def test_promoted_server_starts_with_the_same_flag(start_server, primary):
    server = start_server("--replicaof 127.0.0.1", primary.port)
    catch_up(server, primary)
    assert server.call("REPLICAOF", "NO", "ONE") == b"OK"
    server.restart()
    assert server.call("INCR", "theirs") == 2


def test_export_does_not_contact_the_primary(server, primary, tmp_path):
    follow(server, primary)
    assert server.stop() == 0
    primary.call("FLUSHALL")
    assert run_larder("export", tmp_path / "dump.rdb", "--data-dir", server.dir).returncode == 0
    assert b"theirs" in (tmp_path / "dump.rdb").read_bytes()
    assert primary.sync_counts() == (1, 0)


def test_users_are_independent_of_the_link(server, primary):
    follow(server, primary)
    assert server.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read") == b"OK"
    primary.call("FLUSHALL")
    server.restart(kill=True)
    catch_up(server, primary)
    with server.connect("reader", "secret") as reader:
        assert reader.call("DBSIZE") == 0
        assert str(reader.call("REPLICAOF", "NO", "ONE")).startswith("NOPERM")


@pytest.mark.long
def test_a_full_sync_stays_at_maxmemory(start_server, primary):
    primary.call("EVAL", "for n = 1, 150000 do redis.call('SET', n, string.rep('x', 100)) end", 0)
    server = start_server("--maxmemory 16mb")
    assert server.call("REPLICAOF", primary.host, primary.port) == b"OK"
    catch_up(server, primary)
    assert int(server.info("memory")["used_memory_peak"]) < 1.09 * (16 << 20)


@pytest.mark.long
@pytest.mark.parametrize("policy", ["spill", "allkeys-lru"])
def test_link_respects_maxmemory_and_evicts_nothing(start_server, primary, policy):
    primary.call("EVAL", "for n = 1, 3000 do redis.call('SET', n, string.rep(n, 2500)) end", 0)
    server = start_server("--maxmemory 4mb --maxmemory-policy", policy)
    assert server.call("REPLICAOF", primary.host, primary.port) == b"OK"
    if policy != "spill":
        # The limit is checked every few milliseconds, so the snapshot may fit. Later commands then wait.
        wait_until(lambda: int(server.info("memory")["used_memory"]) > 4 << 20)
        wait_until(lambda: primary.call("INCR", "theirs") and "maxmemory" in server.info()["replicaof_error"])
        server.call("CONFIG", "SET", "maxmemory", 0)
    catch_up(server, primary)
    if policy == "spill":
        wait_until(lambda: int(server.info("memory")["used_memory"]) <= 4 << 20)
    primary.call("EVAL", "for n = 1, 3000, 10 do redis.call('APPEND', n, 'end') end", 0)
    catch_up(server, primary)
    verified = run_larder("verify", f"redis://127.0.0.1:{primary.port}", "-p", server.port)
    assert (verified.returncode, server.call("DBSIZE")) == (0, 3001), verified.stdout
