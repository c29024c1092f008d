"""`larder cli`. The prompt runs in tmux, which is a real terminal."""

import contextlib
import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness import LARDER, Authority, Server, StartServer, free_port, run_larder, wait_until
from tests.harness.programs import run_program
from tests.harness.text_files import SAVED

SESSION = r"""
SET text "a \"quoted\" \xff\n"
GET text
GET missing
INCRBY number -7
RPUSH list a b c d e f g h i j
LRANGE list 0 -1
LRANGE missing 0 -1
XADD stream 1-1 field value
XRANGE stream - +
HSET hash one 1
HGETALL hash
SADD set member
SMEMBERS set
ZADD scores 1.5 ada
ZSCORE scores ada
INCR list
MULTI
ECHO 'it\'s'
EXEC
FLUSHALL
"""


def cli(server: Server, *words: object, **options):
    return run_larder("cli", "-p", server.port, *words, **options)


@pytest.mark.parametrize("flags", [["--no-raw"], ["--no-raw", "-3"]], ids=" ".join)
def test_a_pipe_prints_what_redis_cli_prints(server: Server, flags: list[str]):
    expected = run_program("redis-cli", "-p", server.port, *flags, input=SESSION.lstrip()).stdout
    done = cli(server, *flags, input=f"# a comment\n{SESSION}")
    assert (done.stdout, done.returncode) == (expected, 1)


def test_one_command_with_raw_and_json_output(server: Server):
    assert cli(server, "-n", 3, "-x", "SET", "bytes", input=b"\xff\n\x00", text=False).stdout == b"OK\n"
    assert cli(server, "-n", 3, "GET", "bytes", text=False).stdout == b"\xff\n\x00\n"
    assert cli(server, "RPUSH", "list", "--json", "-1").stdout == "2\n"
    assert cli(server, "LRANGE", "list", 0, -1).stdout == "--json\n-1\n"
    refused = cli(server, "INCR", "list")
    assert (refused.returncode, refused.stdout, refused.stderr[:9]) == (1, "", "WRONGTYPE")
    lines = ['HSET h a 1 b "\\xff"', "HGETALL h", "ZADD z inf a 2.5 b", "ZMSCORE z a b c", 'HSET odd "\\xff" 1']
    replies = cli(server, "--json", input="\n".join([*lines, "HGETALL odd", "INCR h"])).stdout.splitlines()
    assert list(map(json.loads, replies)) == [
        2,
        {"a": "1", "b": {"base64": "/w=="}},
        2,
        ["inf", 2.5, None],
        1,
        [[{"base64": "/w=="}, "1"]],
        {"error": "WRONGTYPE Operation against a key holding the wrong kind of value"},
    ]


def test_a_pipe_stops_at_an_invalid_line(server: Server):
    done = cli(server, input='MULTI\nSET a 1\nSET b "2\nEXEC\n')
    assert done.returncode == 1 and "line 3" in done.stderr
    assert server.call("DBSIZE") == 0
    assert cli(server, "-3", input="UNSUBSCRIBE a b\nECHO last\n").stdout.endswith("b\n0\nlast\n")


def test_a_pipe_stops_if_it_cannot_select_its_database(server: Server):
    assert cli(server, "-h", "127.0.0.1", "SET", "key", 1).stdout == "OK\n"
    assert cli(server, input="SELECT 99\nFLUSHDB\n").returncode == 1
    assert server.call("DBSIZE") == 1


def keys_by_database(server: Server) -> dict[int, list[bytes]]:
    with server.connect() as client:
        return {db: sorted(client.pipeline([("SELECT", db), ("KEYS", "*")])[1]) for db in (0, 3)}


@pytest.mark.parametrize("word", ["exit", "EXIT", " Exit now"])
def test_exit_ends_a_pipe(server: Server, word: str):
    done = cli(server, input=f"SET key 1\n{word}\nFLUSHDB\n")
    assert (done.returncode, done.stdout, done.stderr, server.call("DBSIZE")) == (0, "OK\n", "", 1)
    assert cli(server, input=f"NOSUCH\n{word}\n").returncode == 1


@pytest.mark.parametrize("save", [*SAVED.values(), lambda text: text.replace("\n", "\r").encode()], ids=[*SAVED, "cr"])
def test_a_pipe_reads_a_file_however_it_was_saved(server: Server, save):
    assert server.call("SET", "kept", 1) == b"OK"
    joined = save("SELECT 3\nFLUSHDB\nDEL none\nSET käse🍯 1\n") + save("# more\nSELECT 0\n") + save("SET b 2\n")
    done = cli(server, input=joined, text=False)
    assert (done.returncode, done.stderr) == (0, b"")
    assert keys_by_database(server) == {0: [b"b", b"kept"], 3: ["käse🍯".encode()]}


@pytest.mark.parametrize("flags", [[], ["--pipe"]])
def test_input_that_ends_inside_a_transaction_is_reported(server: Server, flags: list[str]):
    done = cli(server, *flags, input="MULTI\nSET key 1\n")
    assert (done.returncode, "have not run" in done.stderr, server.call("DBSIZE")) == (0, True, 0)
    assert cli(server, *flags, input="MULTI\nSET key 1\nEXEC\n").stderr == ""


def test_a_pipe_keeps_the_bytes_of_its_values(server: Server):
    assert cli(server, input=b'SET a "\xe4\r\xef\xbb\xbf"', text=False).returncode == 0
    assert cli(server, "-x", "SET", "b", input=b"\xef\xbb\xbfx", text=False).returncode == 0
    assert server.call("MGET", "a", "b") == [b"\xe4\r\xef\xbb\xbf", b"\xef\xbb\xbfx"]


@pytest.mark.parametrize(
    "lines",
    [
        ["SELECT\u00a03"],
        ["\u200bSELECT 3"],
        ["MULTI", "SELECT 16", "EXEC"],
        ["MULTI", "SELECT 3", "NOSUCH", "EXEC"],
        ["WATCH key", "SET key 2", "MULTI", "SELECT 3", "EXEC"],
        ["WATCH"],
        ["exit;"],
        ["MULTI;"],
        ["SELECT3"],
        ["exit\u00a0"],
        ["connect 127.0.0.1 1"],
    ],
    ids=ascii,
)
def test_a_pipe_stops_if_later_commands_would_run_elsewhere(server: Server, lines: list[str]):
    done = cli(server, input="\n".join(["SET key 1", *lines, "FLUSHDB"]))
    assert (done.returncode, server.call("DBSIZE")) == (1, 1)
    assert f"line {len(lines) + 1}: " in done.stderr and "the rest of the input was not run" in done.stderr


def test_a_pipe_continues_after_an_unknown_command_that_is_not_ascii(server: Server):
    done = cli(server, input="Überschrift\nSET key 1\n")
    assert (done.returncode, server.call("DBSIZE")) == (1, 1)


def test_a_pipe_stops_at_invalid_utf16(server: Server):
    done = cli(server, input="SET a 1\nDEL a".encode("utf-16") + b"\x00\xd8x\x00\n\x00", text=False)
    assert (done.returncode, server.call("DBSIZE")) == (1, 1) and b"UTF-16" in done.stderr


def test_tls_and_logins(start_server: StartServer, tmp_path):
    authority, port = Authority(tmp_path / "ca", "ca"), free_port()
    certificate, key = authority.sign("server")
    tls = ["--tls-port", port, "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients no"]
    server = start_server(*tls, password="secret")
    assert server.call("ACL", "SETUSER", "ann", "on", ">p@ss/word", "+@all") == b"OK"
    assert cli(server, "PING").stderr.startswith("NOAUTH")
    assert "refused the password" in cli(server, "-a", "wrong", "PING").stderr
    assert cli(server, "PING", env={"LARDER_REQUIREPASS": "secret"}).stdout == "PONG\n"
    url = f"rediss://ann:p%40ss%2Fword@localhost:{port}/2"
    client = run_larder("cli", "-u", url, "--cacert", authority.certificate, "CLIENT", "INFO").stdout
    assert " db=2 " in client and " user=ann " in client
    assert "--cacert" in run_larder("cli", "-u", url, "PING").stderr
    invalid = run_larder("cli", "-u", f"redis://ann:hunter2@localhost:{server.port}/x", "PING")
    assert invalid.returncode == 2 and "hunter2" not in invalid.stderr


def test_a_subscription_prints_each_message_at_once(server: Server):
    command = [LARDER, "cli", "-p", str(server.port), "--json", "SUBSCRIBE", "news"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as subscriber:
        try:
            assert json.loads(subscriber.stdout.readline()) == ["subscribe", "news", 1]
            assert server.call("PUBLISH", "news", "hello") == 1
            assert json.loads(subscriber.stdout.readline()) == ["message", "news", "hello"]
            assert cli(server, "SHUTDOWN").returncode == 0
            assert subscriber.wait(60) == 1
        finally:
            subscriber.kill()


class Terminal:
    """A tmux server of its own, with one window."""

    def __init__(self, home: Path) -> None:
        self.prefix = ["tmux", "-f", "/dev/null", "-S", home / "tmux"]

    def press(self, *keys: str) -> None:
        run_program(*self.prefix, "send-keys", *keys)

    def paste(self, text: str) -> None:
        """Pastes as a terminal with bracketed paste does."""
        run_program(*self.prefix, "set-buffer", text, ";", "paste-buffer", "-p")

    def lines(self) -> list[str]:
        return run_program(*self.prefix, "capture-pane", "-p").stdout.rstrip().splitlines()

    def expect(self, *last: str) -> None:
        """Waits until the screen ends with these lines."""
        try:
            wait_until(lambda: self.lines()[-len(last) :] == list(last), f"the screen ends with {last}")
        except AssertionError:
            print("\n".join(self.lines()))
            raise

    def enter(self, line: str, *last: str) -> None:
        self.press(line, "Enter")
        self.expect(*last)


@contextlib.contextmanager
def prompt(server: Server, home: Path) -> Iterator[Terminal]:
    terminal = Terminal(home)
    command = shlex.join(["env", f"HOME={home}", str(LARDER.resolve()), "cli", "-p", str(server.port)])
    script = f"trap : INT; {command}; echo status $?; cat"
    run_program(*terminal.prefix, "new-session", "-d", "-x", 200, "-y", 100, "sh", "-c", script)
    try:
        terminal.expect(f"127.0.0.1:{server.port}>")
        yield terminal
    finally:
        run_program(*terminal.prefix, "kill-server")


@pytest.mark.long
def test_the_prompt_completes_hints_and_remembers(server: Server, tmp_path_factory):
    home, at = tmp_path_factory.mktemp("t"), f"127.0.0.1:{server.port}"
    with prompt(server, home) as terminal:
        terminal.press("hincrbyf", "Tab")
        terminal.expect(f"{at}> hincrbyfloat key field increment")
        terminal.press(" prices tea")
        terminal.expect(f"{at}> hincrbyfloat prices tea increment")
        terminal.enter(" 1.5", '"1.5"', f"{at}>")
        terminal.press("BLOB BUC", "Tab", "Enter")
        terminal.expect(f"{at}> BLOB BUCKETS", "(empty array)", f"{at}>")
        terminal.press("ADDJOB mail hello 0 PRI", "Tab", " 3", "Enter")
        terminal.expect(f"{at}> ADDJOB mail hello 0 PRIORITY 3", '"D-0000000002000-mail"', f"{at}>")
        terminal.enter("help qlen", "QLEN queue", "    Returns the number of queued jobs.", f"{at}>")
        terminal.enter("ACL SETUSER ann on >hunter2", "OK", f"{at}>")
        terminal.press("C-d")
        terminal.expect("status 0")
    history = home / ".larder_history"
    assert "hunter2" not in history.read_text() and history.stat().st_mode & 0o077 == 0
    again = tmp_path_factory.mktemp("t")
    history.rename(again / history.name)
    with prompt(server, again) as terminal:
        terminal.press("Up", "Up", "Up", "Up", "Enter")
        terminal.expect(f"{at}> hincrbyfloat prices tea 1.5", '"3"', f"{at}>")


@pytest.mark.long
def test_the_prompt_survives_ctrl_c_and_a_restart(start_server: StartServer, tmp_path_factory):
    server = start_server(password="secret")
    at = f"127.0.0.1:{server.port}[2]"
    with prompt(server, tmp_path_factory.mktemp("t")) as terminal:
        terminal.enter("AUTH secret", "OK", f"127.0.0.1:{server.port}>")
        terminal.enter("SELECT 2", "OK", f"{at}>")
        terminal.enter("SET key value", f"{at}> SET key value", "OK", f"{at}>")
        terminal.enter("SUBSCRIBE news", '2) "news"', "3) (integer) 1")
        assert server.call("PUBLISH", "news", "hello") == 1
        terminal.expect('3) "hello"')
        terminal.press("C-c")
        terminal.expect(f"{at}>")
        terminal.press("BLPOP list 0", "Enter")
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1", "BLPOP waits")
        terminal.press("C-c")
        terminal.expect(f"{at}> BLPOP list 0", "^C", f"{at}>")
        terminal.enter("MULTI", "OK", f"{at}(TX)>")
        server.restart()
        lost = "larder: the connection has ended, and with it the transaction; the command was not sent"
        terminal.enter("DEL key", lost, f"{at}>")
        terminal.enter("GET key", '"value"', f"{at}>")
        terminal.enter("quit", "status 0")


@pytest.mark.long
def test_a_refused_select_discards_what_was_pasted_or_typed_ahead(server: Server, tmp_path_factory):
    at, discarded = f"127.0.0.1:{server.port}>", "larder: the rest of the input was not run"
    refused = "(error) ERR DB index is out of range"
    assert server.call("SET", "key", 1) == b"OK"
    with prompt(server, tmp_path_factory.mktemp("t")) as terminal:
        terminal.paste("SELECT 16\nFLUSHDB")
        terminal.press("Enter")
        terminal.expect(refused, discarded, at)
        terminal.enter("DBSIZE", "(integer) 1", at)

        terminal.paste("BLPOP list 0\nSELECT 16")
        terminal.press("Enter")
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1", "BLPOP waits")
        terminal.enter("FLUSHDB", "FLUSHDB")
        assert server.call("RPUSH", "list", "x") == 1
        terminal.expect(refused, discarded, at)
        terminal.enter("DBSIZE", "(integer) 1", at)

        terminal.paste("NOSUCH\nFLUSHDB")
        terminal.press("Enter")
        terminal.expect("OK", at)


@pytest.mark.long
def test_the_prompt_runs_all_lines_that_arrive_at_once(server: Server, tmp_path_factory):
    at = f"127.0.0.1:{server.port}>"
    with prompt(server, tmp_path_factory.mktemp("t")) as terminal:
        terminal.press("-l", "".join(f"RPUSH list {number}\r" for number in range(100)))
        terminal.expect("(integer) 100", at)
        terminal.press("-l", "SELECT 16\rFLUSHDB\r")
        terminal.expect("(error) ERR DB index is out of range", at)
        terminal.enter("LLEN list", "(integer) 100", at)
