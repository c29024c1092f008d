"""The transactions that the manual teaches store everything or nothing, when they are run as printed."""

import json
import re
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.harness import ROOT, Server, StartCluster
from tests.harness.examples import code_blocks
from tests.harness.nodejs import NODE, node_program
from tests.harness.programs import run_program

# This example shows that a limit of the server undoes a transaction without ATOMIC.
ABORTS_AT_A_LIMIT = "QSET orders MAXLEN 1"
TRANSACTION = re.compile(r"\.pipeline\(|\.multi\(|> MULTI$|/v1/batch|/v1/multi-exec", re.MULTILINE)
ROLLBACK = re.compile(r'\bATOMIC\b|"rollback": ?true|\?atomic=true')


def example(page: str, language: str, mark: str) -> str:
    (program,) = (block for block in code_blocks(page, language) if mark in block)
    return program


def check_all_or_nothing(server: Server, run: Callable[[int], str], row: str, queue: str, blob: str | None) -> None:
    """`run` expects the example to exit with a status, and returns its stderr. The first run meets a string as its queue."""

    def stored() -> set[bool]:
        blobs = [isinstance(server.call("BLOB", "GET", *blob.split("/")), bytes)] if blob else []
        return {server.call("EXISTS", row) == 1, server.call("QLEN", queue) == 1, *blobs}

    assert server.call("SET", queue, "not a queue") == b"OK"
    assert "WRONGTYPE" in run(1)
    assert stored() == {False}
    assert server.call("DEL", queue) == 1
    run(0)
    assert stored() == {True}


def python(program: str, directory: Path) -> Callable[[int], str]:
    return lambda status: run_program(sys.executable, "-c", program, cwd=directory, status=status).stderr


def test_every_transaction_in_the_manual_asks_for_a_rollback():
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*/README.md")]
    blocks = [block for page in pages for block in page.read_text().split("```")[1::2] if TRANSACTION.search(block)]
    assert len(blocks) >= 10
    assert [block for block in blocks if not ROLLBACK.search(block) and ABORTS_AT_A_LIMIT not in block] == []


@pytest.mark.parametrize(
    ("page", "mark", "row", "queue", "blob"),
    [
        ("docs/amqp.md", "PROPERTIES", "order:7", "celery", "invoices/7.pdf"),
        ("docs/transactions.md", "invoices", "order:7", "mail", "invoices/7.txt"),
        ("docs/queues.md", "pipeline", "order:7", "orders", None),
    ],
)
def test_the_python_examples(server, tmp_path, page, mark, row, queue, blob):
    (tmp_path / "invoice.pdf").write_bytes(b"%PDF")
    program, count = re.subn(r"redis\.Redis\(", f"redis.Redis(port={server.port}, ", example(page, "python", mark))
    assert count == 1
    check_all_or_nothing(server, python(program, tmp_path), row, queue, blob)


def test_the_javascript_of_the_readme(server):
    node, _ = node_program("client.js")
    url = json.dumps({"url": f"redis://127.0.0.1:{server.port}"})
    program, count = re.subn(r"createClient\(\)", f"createClient({url})", example("README.md", "js", "multi"))
    assert count == 1
    assert server.call("BLOB", "CREATE", "invoices") == b"OK", "the session above the example does this"

    def run(status: int) -> str:
        return run_program(node, "--input-type=module", "--eval", program, cwd=NODE, status=status).stderr

    check_all_or_nothing(server, run, "order:7", "mail", "invoices/7.txt")


@pytest.mark.long
def test_the_example_for_a_cluster_client(start_cluster: StartCluster, tmp_path):
    cluster = start_cluster("--cluster-enabled=yes")
    printed = example("docs/transactions.md", "python", "RedisCluster")
    program, count = re.subn('"localhost", 6379', f'"127.0.0.1", {cluster.follower().port}', printed)
    assert count == 1
    check_all_or_nothing(cluster.leader(), python(program, tmp_path), "{shop}order:7", "{shop}mail", None)
