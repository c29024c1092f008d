"""`LARDER_*_FILE`: secrets that come from files."""

import os

import pytest

from tests.harness import Connection, Refused, run_larder

USAGE = 2


def run_config(**variables: object):
    return run_larder("config", env={name: str(value) for name, value in variables.items()})


@pytest.mark.parametrize("ending", ["", "\n", "\r\n", "\n\n"])
def test_server_and_tools_read_the_password_from_a_file(start_server, tmp_path, ending):
    (tmp_path / "password").write_bytes(f" two words{ending}".encode())
    variables = {"LARDER_REQUIREPASS_FILE": str(tmp_path / "password")}
    server = start_server(env=variables)
    with Connection(server.port) as connection:
        assert "NOAUTH" in str(connection.call("PING"))
        assert connection.call("AUTH", " two words") == b"OK"
    assert "_FILE does not match" not in server.log()
    assert run_larder("cluster", "status", "--port", server.port).returncode == 1
    assert run_larder("cluster", "status", "--port", server.port, env=os.environ | variables).returncode == 0


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("requirepass", "hidden"),
        ("cluster-secret", "hidden"),
        ("cluster-previous-secret", "hidden"),
        ("users", "app on >hidden ~* +@all"),
        ("rename-command", "flushall hidden"),
        ("hustdb-binlog-auth", "user:hidden"),
    ],
)
def test_config_names_the_variable_and_hides_the_value(tmp_path, name, value):
    (tmp_path / "secret").write_text(value + "\n")
    variable = f"LARDER_{name.upper().replace('-', '_')}_FILE"
    ran = run_config(**{variable: tmp_path / "secret"})
    assert (ran.returncode, ran.stderr) == (0, "")
    line = next(line for line in ran.stdout.splitlines() if line.startswith(f"{name} ="))
    assert "(set, not shown)" in line and line.endswith(f"# environment {variable}")
    assert "hidden" not in ran.stdout


def test_a_file_has_one_user_on_each_line(start_server, tmp_path):
    (tmp_path / "users").write_bytes(b"one on >first ~* +@all\r\n\r\ntwo on >second ~* +@read\r\n")
    server = start_server(env={"LARDER_USERS_FILE": str(tmp_path / "users")})
    with server.connect("one", "first") as one, server.connect("two", "second") as two:
        assert one.call("SET", "key", "x") == b"OK"
        assert isinstance(two.call("SET", "key", "y"), Refused)


@pytest.mark.parametrize(
    ("contents", "problem"),
    [(None, "cannot read"), (b"", "is empty"), (b"\r\n", "is empty"), (b"hidden\xe4", "is not UTF-8")],
)
def test_a_bad_file_is_a_usage_error(tmp_path, contents, problem):
    if contents is not None:
        (tmp_path / "secret").write_bytes(contents)
    variables = os.environ | {"LARDER_CLUSTER_SECRET_FILE": str(tmp_path / "secret")}
    ran = run_larder("check", "--data-dir", tmp_path / "data", env=variables)
    assert ran.returncode == USAGE
    assert all(part in ran.stderr for part in ("LARDER_CLUSTER_SECRET_FILE", str(tmp_path / "secret"), problem))
    assert "hidden" not in ran.stderr


def test_a_huge_file_is_refused(tmp_path):
    with open(tmp_path / "secret", "wb") as file:
        file.truncate(1 << 30)
    ran = run_config(LARDER_REQUIREPASS_FILE=tmp_path / "secret")
    assert (ran.returncode, "is larger than 16 MiB" in ran.stderr) == (USAGE, True)


def test_both_forms_are_refused_unless_one_is_empty(tmp_path):
    (tmp_path / "secret").write_text("hidden")
    ran = run_config(LARDER_REQUIREPASS="hidden", LARDER_REQUIREPASS_FILE=tmp_path / "secret")
    assert ran.returncode == USAGE
    assert "LARDER_REQUIREPASS is also set" in ran.stderr and "hidden" not in ran.stderr
    ran = run_config(LARDER_REQUIREPASS_FILE=tmp_path / "secret", LARDER_REQUIREPASS="")
    assert "# environment LARDER_REQUIREPASS_FILE\n" in ran.stdout
    ran = run_config(LARDER_REQUIREPASS_FILE="", LARDER_REQUIREPASS="hidden")
    assert "# environment LARDER_REQUIREPASS\n" in ran.stdout


def test_other_variables_that_end_in_file(tmp_path):
    ran = run_config(LARDER_TLS_KEY_FILE=tmp_path / "key.pem", LARDER_REQUIRPASS_FILE="x", LARDER_MAXMEMORY_FILE="x")
    assert ran.returncode == 0
    assert f'tls-key-file = "{tmp_path / "key.pem"}"' in ran.stdout
    assert "did you mean LARDER_REQUIREPASS_FILE?" in ran.stderr
    assert "only secrets can be read from files, so use LARDER_MAXMEMORY" in ran.stderr


def test_precedence_and_config_rewrite(start_server, tmp_path):
    (tmp_path / "secret").write_text("hidden\n")
    (tmp_path / "larder.toml").write_text('requirepass = "old"\n')
    server = start_server(
        "--config", tmp_path / "larder.toml", env={"LARDER_REQUIREPASS_FILE": str(tmp_path / "secret")}
    )
    with server.connect(password="hidden") as connection:
        assert connection.call("CONFIG", "SET", "maxclients", 77) == b"OK"
        assert connection.call("CONFIG", "REWRITE") == b"OK"
    assert (tmp_path / "larder.toml").read_text() == 'requirepass = "old"\nmaxclients = 77\n'
    server.password = "from a flag"
    server.restart()
    assert server.call("PING") == b"PONG"
