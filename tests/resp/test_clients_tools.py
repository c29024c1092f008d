"""redis-cli, redis-benchmark and the Node.js client, run as their users run them."""

import os
import pty
import re
import shutil
import subprocess

import pytest

from tests.harness import Server, encode
from tests.harness.nodejs import node_program
from tests.harness.programs import run_program

BENCHMARK_TESTS = {
    "ping": ("PING_INLINE", "PING_MBULK"), "set": ("SET",), "get": ("GET",), "incr": ("INCR",),
    "hset": ("HSET",), "mset": ("MSET (10 keys)",),
}  # fmt: skip


@pytest.fixture
def port(server: Server) -> int:
    return server.port


def output_of(program: str, *args, stdin: bytes = b"") -> str:
    """Runs a program, which must succeed, and returns its output. Skips the test if it is not installed."""
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    done = run_program(program, *args, input=stdin.decode())
    return done.stdout + done.stderr


def cli(port: int, *args, stdin: bytes = b"") -> str:
    """redis-cli's output."""
    return output_of("redis-cli", "-p", str(port), *args, stdin=stdin)


def assert_matches(text: str, *patterns: str):
    """Each pattern must occur, in this order."""
    at = 0
    for pattern in patterns:
        match = re.compile(pattern, re.MULTILINE).search(text, at)
        assert match, f"no {pattern!r} in\n{text}"
        at = match.end()


def test_cli_commands(port: int):
    """Commands through stdin, as arguments, in RESP3, and formatted for other programs."""
    script = b'SET greeting "hello \\x41"\nGET greeting\nINCR greeting\nSELECT 2\nDBSIZE\nNOSUCH\nPING\n'
    assert_matches(cli(port, stdin=script), "^OK", "^hello A", "^ERR value is not an integer", "^OK", "^0",
        "^ERR unknown command 'NOSUCH'", "^PONG")  # fmt: skip
    assert cli(port, "-x", "SET", "piped", stdin=b"from stdin") == "OK\n"
    assert cli(port, "--csv", "MGET", "piped", "none") == '"from stdin",NULL\n'
    cli(port, "HSET", "h", "f", "v")
    assert cli(port, "-3", "--no-raw", "HGETALL", "h") == '1# "f" => "v"\n'
    assert cli(port, "--json", "HGETALL", "h") == '{"f":"v"}\n'
    assert cli(port, "-n", "2", "DBSIZE") == "0\n"
    assert cli(port, "-r", "3", "INCR", "n") == "1\n2\n3\n"
    assert_matches(cli(port, "INFO", "server"), "^# Server", "redis_version:")


def test_cli_help(port: int):
    """`help` inside redis-cli is made from COMMAND DOCS."""
    assert_matches(cli(port, stdin=b"help set\n"), "SET.*key value", "summary:", "group:.* string")


def test_cli_mass_insert(port: int):
    data = b"".join(encode("SET", f"mass:{index}", index) for index in range(20_000))
    assert_matches(cli(port, "--pipe", stdin=data), "errors: 0, replies: 20000")
    assert cli(port, "DBSIZE") == "20000\n"


def test_cli_scans(port: int):
    cli(port, "MSET", "short", "x", "long", "x" * 5000)
    cli(port, "HSET", "hash", "a", "1", "b", "2")
    assert sorted(cli(port, "--scan").split()) == ["hash", "long", "short"]
    assert cli(port, "--scan", "--pattern", "s*") == "short\n"
    assert_matches(cli(port, "--bigkeys"), "Biggest +string found '\"long\"' has 5000 bytes", "1 hashs with 2 fields")
    assert_matches(cli(port, "--memkeys"), "Biggest string found '\"long\"' has 5")


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="redis-cli is not installed")
def test_cli_stat(port: int):
    """--stat prints until it is ended, and only a terminal sees its lines as they come."""
    ours, theirs = pty.openpty()
    program = subprocess.Popen(["redis-cli", "-p", str(port), "-i", "0.05", "--stat"], stdout=theirs, stderr=theirs)
    os.close(theirs)
    seen = b""
    while seen.count(b"\n") < 5:
        seen += os.read(ours, 4096)
    program.kill()
    program.wait()
    os.close(ours)
    assert_matches(
        seen.decode(), "keys +mem +clients +blocked +requests +connections", r"^\d+ +[\d.]+[BKMG] +\d+ +0 +\d+"
    )


def test_cli_latency(port: int):
    low, high, mean, count = cli(port, "-i", "0.2", "--latency").split()
    assert [int(low) <= int(high), float(mean) <= float(high), 0 < int(count)] == [True, True, True]


def test_redis_benchmark(port: int):
    """It must finish every test: plain, pipelined and with two threads."""
    for extra in (), ("-P", "16"), ("-r", "100000", "-d", "4096", "--threads", "2"):
        text = output_of(
            "redis-benchmark", "-p", str(port), "-t", ",".join(BENCHMARK_TESTS), "-n", "3000", "-q", *extra
        )
        assert "WARNING" not in text and "rror" not in text
        for names in BENCHMARK_TESTS.values():
            for name in names:
                assert_matches(text, rf"^{re.escape(name)}: \d+\.\d+ requests per second")


def test_node_redis(port: int):
    assert_matches(output_of(*node_program("client.js"), str(port)), "RESP2: .* checks", "RESP3: .* checks")
