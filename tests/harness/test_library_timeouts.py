"""A test must not depend on redis-py's timeout by accident.

By default, redis-py waits five seconds for a reply, and then sends the command again. On a busy machine, a test would
see a timeout, or the result of a second run.
"""

import ast

from tests.harness import ROOT

CONSTRUCTORS = {"Redis", "StrictRedis", "RedisCluster", "Sentinel", "ConnectionPool", "RedisStorage", "from_url"}
# These check or measure what a client with default settings experiences.
USE_THE_DEFAULTS = ("applications/day", "cluster/test_failover.py", "crash/failover_libraries.py", "measure")


def lacks_timeout(node):
    if not isinstance(node, ast.Call):
        return False
    names = ast.unparse(node.func).split(".")
    is_client = names[-1] in CONSTRUCTORS and names[0] != "upstash_redis"
    return is_client and "socket_timeout" not in {keyword.arg for keyword in node.keywords}


def test_every_client_of_redis_py_has_a_timeout_of_its_own():
    folder = ROOT / "tests"
    skipped = [folder / name for name in (*USE_THE_DEFAULTS, "node")]
    assert all(path.exists() for path in skipped)
    sources = {path: path.read_text() for path in folder.rglob("*.py") if not any(map(path.is_relative_to, skipped))}
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path, source in sorted(sources.items())
        if any(f"{name}(" in source for name in CONSTRUCTORS)
        for node in ast.walk(ast.parse(source))
        if lacks_timeout(node)
    ]
    assert not found, f"pass socket_timeout=WAIT_SECONDS in {', '.join(found)}"
