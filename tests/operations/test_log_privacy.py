"""Messages show no secrets, and the log shows no user data if `hide-user-data-from-log` is set."""

import pytest

from tests.harness import ServerDied, encode, run_larder
from tests.harness import rdb_writer as rdb
from tests.harness.primary import Primary, ScriptedPrimary, wait_for_error, wait_for_state


@pytest.mark.parametrize(
    "line",
    [
        '"user bob on >hunter2"',
        "user\N{NO-BREAK SPACE}bob\N{NO-BREAK SPACE}>hunter2",
        ">hunter2",
        "hunter2",
        "requirepass=hunter2",
        "user bob on hunter2",
        "user bob on <hunter2",
        "user bob on #hunter2",
        "user bob on (+get >hunter2)",
    ],
)
def test_malformed_line_is_named_by_its_number(tmp_path, line):
    (tmp_path / "redis.conf").write_text(f"port 1\n{line}\n")
    done = run_larder("--config", tmp_path / "redis.conf", "config")
    assert "redis.conf:2" in done.stderr
    assert "hunter2" not in done.stderr + done.stdout


def test_quoted_password_may_have_spaces(start_server, tmp_path):
    (tmp_path / "redis.conf").write_text('user bob on ">hunter2 -a.b" +ping\n')
    server = start_server("--config", tmp_path / "redis.conf")
    assert server.call("AUTH", "bob", "hunter2 -a.b") == b"OK"
    assert "a.b" not in server.log()


def test_error_in_an_acl_file_shows_no_password(start_server, tmp_path):
    (tmp_path / "users.acl").write_text("user ann on hunter2\nuser bob on >hunter2 +nosuch\n")
    with pytest.raises(ServerDied, match=r"users.acl:1: rule 2 of user 'ann'.*users.acl:2.*\+nosuch") as died:
        start_server("--aclfile", tmp_path / "users.acl")
    assert "hunter2" not in str(died.value)


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_urls_are_shown_without_credentials(start_server, tmp_path, log_format):
    # Such a location is refused before anything connects.
    location = "s3://key:hunter2/x@bucket/prefix"
    with pytest.raises(ServerDied, match="@bucket") as died:
        start_server("--log-format", log_format, "--archive", location)
    tools = [["doctor", location], ["config", "--archive", location], ["restore", location, "--data-dir", tmp_path]]
    outputs = [run_larder(*words) for words in tools]
    assert "hunter2" not in str(died.value) + "".join(done.stdout + done.stderr for done in outputs)


def test_primary_without_auth_does_not_echo_the_password(start_server):
    primary = start_server("--rename-command AUTH other", kind=Primary)
    server = start_server("--masterauth hunter2")
    server.call("REPLICAOF", primary.host, primary.port)
    wait_for_error(server, "unknown command")
    done = run_larder("verify", f"redis://:hunter2@{primary.host}:{primary.port}", "--port", server.port)
    assert "hunter2" not in server.log() + str(server.info("replication")) + done.stderr


def test_user_data_is_hidden_on_request(start_server, tmp_path):
    (tmp_path / "redis.conf").write_text("hide-user-data-from-log yes\n")
    server = start_server("--log-level debug --config", tmp_path / "redis.conf", http=True)

    def cause_messages(name):
        with server.connect() as client:
            client.call("BLOB", "CREATE", name)
        assert server.http().request("PUT", f"/v1/blobs/{name}/{name}", bytes(100_000)).status == 204
        for file in server.blob_files():
            file.unlink()
        assert server.http().request("GET", f"/v1/blobs/{name}/{name}").status == 500
        with ScriptedPrimary() as primary:
            server.call("REPLICAOF", "127.0.0.1", primary.port, "REPLACE")
            primary.full_sync(rdb.file(9, [])).sendall(encode("TS.ADD", f"{name}-key", 1, 1))
            assert f"{name}-key" in wait_for_state(server, "failed")["replicaof_error"]
            server.call("REPLICAOF", "NO", "ONE")

    cause_messages("private")
    assert "private" not in server.log()
    assert "has stopped: (redacted)" in server.log()
    assert server.call("CONFIG", "SET", "hide-user-data-from-log", "no") == b"OK"
    cause_messages("public")
    assert "public/public" in server.log()
    assert "public-key" in server.log()
