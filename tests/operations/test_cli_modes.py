"""`--scan`, `--bigkeys`, `--eval` and `--pipe` of `larder cli`, compared with redis-cli."""

import subprocess

import pytest

from tests.harness import LARDER, Server, encode, run_larder, wait_until
from tests.harness.programs import run_program
from tests.harness.text_files import SAVED

USAGE = 2
TRANSFERRED = b"All data transferred. Waiting for the last reply...\nLast reply received from server.\n"


def cli(server: Server, *words: object, **options):
    return run_larder("cli", "-p", server.port, *words, **options)


def pipe(server: Server, sent: bytes, *flags: object):
    return cli(server, "--pipe", *flags, input=sent, text=False)


def redis_cli(server: Server, *words: object, **options):
    return run_program("redis-cli", "-p", server.port, *words, **options)


def fill(server: Server) -> None:
    commands = [("SET", f"user:{number}", "x" * number) for number in range(300)]
    commands += [("RPUSH", 'a "list"\t', *"abc"), ("SADD", "set", *"ab"), ("HSET", "hash", "f", "v")]
    commands += [("ZADD", "zset", 1, "m"), ("XADD", "stream", "*", "f", "v"), ("JSON.SET", "json", "$", "1")]
    with server.connect() as client:
        client.pipeline([("SELECT", 2), *commands])


@pytest.mark.parametrize("flags", [[], ["--pattern", "user:1?"], ["--no-raw"], ["-3", "-i", 0.001]], ids=str)
def test_scan_lists_what_redis_cli_lists(server: Server, flags: list[object]):
    fill(server)
    expected = sorted(redis_cli(server, "-n", 2, "--scan", *flags).stdout.splitlines())
    for count in ([], ["--count", 1000]):
        done = cli(server, "-n", 2, "--scan", *flags, *count)
        assert (done.returncode, sorted(done.stdout.splitlines())) == (0, expected) and len(expected) >= 10
    assert cli(server, "--scan", *flags).stdout == ""


def test_bigkeys_reports_what_redis_cli_reports_and_queues(server: Server):
    def report(text: str) -> list[str]:
        return sorted(line for line in text.splitlines() if not line.startswith("#") and " queues " not in line)

    fill(server)
    for db in (2, 5):
        done = cli(server, "-n", db, "--bigkeys")
        assert (done.returncode, report(done.stdout)) == (0, report(redis_cli(server, "-n", db, "--bigkeys").stdout))
    assert "Sampled 10 keys" in cli(server, "-n", 2, "--bigkeys", "--pattern", "user:?", "--count", 1000).stdout
    for body in "ab":
        server.call("ADDJOB", "mail", body, 0)
    assert """Biggest  queue found '"mail"' has 2 jobs""" in cli(server, "--bigkeys").stdout


@pytest.mark.parametrize(("mode", "denied"), [("--scan", "scan"), ("--bigkeys", "type"), ("--bigkeys", "strlen")])
def test_a_scan_fails_if_a_command_is_refused(server: Server, mode: str, denied: str):
    assert server.call("SET", "key", 1) == server.call("ACL", "SETUSER", "default", f"-{denied}") == b"OK"
    done = cli(server, mode)
    assert done.returncode == 1 and "NOPERM" in done.stderr and "summary" not in done.stdout


@pytest.mark.parametrize("words", ["", "a b", ", x", "a b , -1 , --json", "a ,"])
def test_eval_divides_its_arguments_as_redis_cli_does(server: Server, tmp_path, words: str):
    script = tmp_path / "script.lua"
    script.write_text("return {KEYS, ARGV}\n")
    arguments = ("--no-raw", "--eval", script, *words.split())
    done = cli(server, *arguments)
    assert (done.returncode, done.stdout) == (0, redis_cli(server, *arguments).stdout)


def test_eval_reads_any_encoding_and_reports_errors(server: Server, tmp_path):
    script = tmp_path / "script.lua"
    missing = cli(server, "--eval", script)
    assert missing.returncode == 1 and f"cannot read {script}" in missing.stderr
    for save in SAVED.values():
        script.write_bytes(save("#!lua\nreturn 'käse' .. ARGV[1]\n"))
        assert cli(server, "-x", "--eval", script, "key", input="!").stdout == "käse!\n"
    assert cli(server, "--eval", script).returncode == 1


def test_pipe_prints_what_redis_cli_prints(server: Server):
    value = b"\r\n\xef\xbb\xbf*1\r\nexit\n\x00\xff"
    sent = encode("SET", "a", value) + b'SET b "x y"\r\n\r\nINCR b\n' + encode("NOSUCH") + encode("GET", "a")
    command = ["redis-cli", "-p", str(server.port), "--pipe"]
    expected = subprocess.run(command, input=sent, capture_output=True, check=False)
    assert server.call("FLUSHALL") == b"OK"
    done = pipe(server, sent)
    assert (done.returncode, done.stdout, done.stderr) == (expected.returncode, expected.stdout, expected.stderr)
    assert server.call("MGET", "a", "b") == [value, b"x y"]
    assert pipe(server, b"").stdout == TRANSFERRED + b"errors: 0, replies: 0\n"


def test_pipe_keeps_the_order_of_large_commands_and_replies(server: Server):
    large = encode("SET", "large", b"x" * 2_000_000) + encode("GET", "large") * 5
    sent = b"".join(large + b"".join(encode("RPUSH", "list", at + n) for n in range(3000)) for at in (0, 3000))
    done = pipe(server, b"\xef\xbb\xbf" + sent)
    assert (done.returncode, done.stdout) == (0, TRANSFERRED + b"errors: 0, replies: 6012\n")
    assert server.call("LRANGE", "list", 0, -1) == [b"%d" % number for number in range(6000)]


@pytest.mark.parametrize(
    ("middle", "reason"),
    [
        (encode("SELECT", 16), "DB index"),
        (b"MULTI\nSELECT 16\nEXEC\n", "DB index"),
        (b'SET a "\n', "line 2: the quotes"),
        (b"*1\r\n+PING\r\n", "Protocol error"),
        (b"*2\r\n$4\r\nECHO\r\n$99\r\n", "ends in the middle"),
        (b"SUBSCRIBE news\n", "exactly one reply"),
        (b"CLIENT REPLY OFF\n", "exactly one reply"),
        (b"exit\n", ""),
        (b"QUIT\n", ""),
    ],
)
def test_pipe_runs_what_is_before_the_end_and_nothing_after(server: Server, middle: bytes, reason: str):
    done = pipe(server, b"SET key 1\n" + middle + b"FLUSHDB\n")
    assert (done.returncode, server.call("DBSIZE")) == (1 if reason else 0, 1)
    assert reason in done.stderr.decode() and done.stdout.startswith(TRANSFERRED) != bool(reason)


def test_pipe_counts_an_error_in_a_transaction(server: Server):
    done = pipe(server, b"MULTI\nSET a x\nINCR a\nEXEC\nSET b 1\n")
    assert (done.returncode, done.stdout) == (1, TRANSFERRED + b"errors: 1, replies: 5\n")
    assert b"not an integer" in done.stderr


def test_pipe_does_not_hold_back_commands_while_it_waits_for_more(server: Server):
    with subprocess.Popen([LARDER, "cli", "-p", str(server.port), "--pipe"], stdin=subprocess.PIPE) as process:
        process.stdin.write(encode("SET", "key", 1))
        process.stdin.flush()
        wait_until(lambda: server.call("DBSIZE") == 1, "the command has run")
    assert process.returncode == 0


def test_pipe_timeout(server: Server):
    done = pipe(server, b"BLPOP list 0\n", "--pipe-timeout", 1)
    assert done.returncode == 1 and b"did not reply within --pipe-timeout" in done.stderr


@pytest.mark.parametrize(
    "words",
    [
        "--scan FLUSHDB",
        "--pattern x FLUSHDB",
        "--pattern x",
        "--scan --pipe",
        "--scan --count 0",
        "--scan -i soon",
        "--pipe FLUSHDB",
        "--pipe-timeout 1",
    ],
)
def test_options_that_do_not_fit_are_refused(server: Server, words: str):
    assert server.call("SET", "key", 1) == b"OK"
    assert (cli(server, *words.split(), input="FLUSHDB\n").returncode, server.call("DBSIZE")) == (USAGE, 1)
