"""Every command has the same result on a value of ten times `maxmemory` as in Valkey, and stays within the limit.

`LARDER_TEST_MAXMEMORY_MIB` sets `maxmemory`. With `-s`, the peak of each example is printed.
"""

import contextlib
import hashlib
import itertools
import marshal
import os
import re
import threading
from pathlib import Path

import pytest

from tests.harness import Refused, wait_until
from tests.harness.files import contents
from tests.harness.redis8 import valkey
from tests.harness.server import RedisServer, ServerDied
from tests.resp.cold_commands import ANY_TYPE, TYPES, WITHOUT_EXAMPLE

MIB = 1 << 20
LIMIT_BYTES = int(os.environ.get("LARDER_TEST_MAXMEMORY_MIB", "1")) * MIB
VALUE_BYTES = 10 * LIMIT_BYTES
ELEMENT_BYTES = 1000
COUNT = VALUE_BYTES // ELEMENT_BYTES + 1
MEMORY_BYTES_MAX = LIMIT_BYTES * 5 // 4 + 64 * MIB
# A result that must be held exists as elements, as an effect, in the record and in the reply.
HELD_BYTES_MAX = 4 * VALUE_BYTES
DAMAGED = "could not be read"


def element(number):
    """Returns a text that does not compress, and sorts by its number."""
    return b"%09d:" % number + hashlib.shake_128(b"%d" % number).digest(ELEMENT_BYTES - 10)


def parse(example):
    """Returns the marks and the arguments of each command."""

    def argument(word):
        if word.startswith("@"):
            return element(COUNT * int(word[1:]) // 100)
        return re.sub(r"#(\d+)", lambda found: str(COUNT * int(found[1]) // 100), word)

    commands = [(text, text.lstrip("*?!+")) for text in example.split("; ")]
    return [(text.removesuffix(bare), [*map(argument, bare.split())]) for text, bare in commands]


def flat(reply):
    return [leaf for part in reply for leaf in flat(part)] if isinstance(reply, list) else [reply]


def comparable(marks, reply):
    if isinstance(reply, Refused):
        return str(reply).split()[0]
    if "?" in marks:
        return len(reply) if isinstance(reply, list) else reply is None
    return hashlib.sha256(marshal.dumps(sorted(flat(reply)) if "*" in marks else reply, 2)).hexdigest()[:16]


def run(server, example, *, in_transaction):
    """Returns what is compared of each reply."""
    marks, commands = zip(*parse(example), strict=True)
    with server.connect() as client:
        if in_transaction:
            replies = client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]
            assert isinstance(replies, list), f"{example}: {replies}"
        else:
            replies = [client.call(*command) for command in commands]
    return list(map(comparable, marks, replies))


def load(server, kind):
    with server.connect() as client:
        assert not kind.create or client.call(*kind.create(VALUE_BYTES)) == b"OK"
        for first in range(0, COUNT if kind.add else 0, 500):
            numbers = range(first, min(first + 500, COUNT))
            replies = client.pipeline([kind.add(number, element(number)) for number in numbers])
            assert not any(isinstance(reply, Refused) for reply in replies), replies[0]
    return server


@contextlib.contextmanager
def memory_below(server, bytes_max, what):
    """Samples the anonymous memory of the server, also while it starts."""
    samples, is_done = [0], threading.Event()

    def sample():
        while not is_done.wait(0.005):
            with contextlib.suppress(OSError, ServerDied, AssertionError):
                samples.append(server.rss_bytes("RssAnon"))

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield
    finally:
        is_done.set()
        sampler.join()
    print(f"{max(samples) // MIB:5} MiB  {what}")
    assert max(samples) <= bytes_max, what


def check(server, reference, example, *, in_transaction):
    expected = run(reference, example, in_transaction=in_transaction)
    # A transaction holds its replies.
    holds = "+" in "".join(marks for marks, _ in parse(example))
    held_bytes = HELD_BYTES_MAX if holds else 2 * VALUE_BYTES * in_transaction
    wait_until(lambda: server.rss_bytes("RssAnon") <= MEMORY_BYTES_MAX - 24 * MIB, "held results are freed")
    with memory_below(server, MEMORY_BYTES_MAX + held_bytes, f"{'MULTI: ' * in_transaction}{example}"):
        assert run(server, example, in_transaction=in_transaction) == expected, example


def test_every_command_has_an_example(server):
    groups = [(kind.categories, kind.examples) for kind in TYPES.values()]
    for categories, examples in [*groups, ("keyspace", ANY_TYPE)]:
        commands = [arguments for example in examples for _, arguments in parse(example)]
        covered = {"|".join(map(str, command[:length])).lower() for command in commands for length in (1, 2)}
        names = [name.decode() for category in categories.split() for name in server.call("ACL", "CAT", category)]
        for name, row in zip(names, server.call("COMMAND", "INFO", *names), strict=True):
            has_keys = row[8] and name.partition("|")[0] not in WITHOUT_EXAMPLE
            assert name in covered or not has_keys or (categories, name[:4]) == ("keyspace", "sort"), name


@pytest.mark.long
@pytest.mark.parametrize("name", TYPES)
@pytest.mark.serial
def test_results_and_memory_do_not_depend_on_where_the_value_is(start_server, name):
    kind, program = TYPES[name], valkey()
    server = start_server(f"--maxmemory {LIMIT_BYTES}")
    with memory_below(server, MEMORY_BYTES_MAX + (0 if kind.add else HELD_BYTES_MAX), "load"):
        load(server, kind)
    own = start_server()
    peer = start_server("--appendonly no", kind=RedisServer, program=program) if kind.is_in_valkey else own
    # The examples that Valkey cannot run come first, and leave `k` unchanged.
    for reference in dict.fromkeys([own, peer]):
        load(reference, kind)
        examples = [one for one in [*kind.examples, *ANY_TYPE] if reference is (own if "!" in one else peer)]
        # Without pages, the commands for any type hold the value, too.
        examples = examples if kind.add else ["+" + example for example in examples]
        for in_transaction in (False, True):
            for example in examples:
                check(server, reference, example, in_transaction=in_transaction)
    assert server.call("SET", "last", 1) == b"OK"
    server.kill()
    # A replay holds one record at a time.
    with memory_below(server, MEMORY_BYTES_MAX + VALUE_BYTES, "restart"):
        server.start()
    check(server, peer, kind.read, in_transaction=False)


# The damage is found by the text of the elements.
@pytest.mark.long
@pytest.mark.parametrize("name", [name for name, kind in TYPES.items() if not kind.create])
def test_no_command_stops_the_process_at_a_damaged_page(start_server, name):
    kind = TYPES[name]
    server = load(start_server(f"--maxmemory {LIMIT_BYTES} --compression none"), kind)
    assert server.call("SAVE") == b"OK"
    server.restart()
    for path, content in contents(server.dir, "journal/*").items():
        for found in re.finditer(rb"0000\d\d\d[05]\d:", content):
            with path.open("r+b") as segment:
                segment.seek(found.start())
                segment.write(b"damage")
    refused_count = 0
    for example in [*kind.examples, *ANY_TYPE]:
        commands = [arguments for _, arguments in parse(example)]
        # The pages that a script needs are not read in advance.
        scripts = [("EVAL", "return redis.call(unpack(ARGV))", 0, *command) for command in commands]
        for requests in [*([command] for command in [*scripts, *commands]), [("MULTI",), *commands, ("EXEC",)]]:
            with server.connect() as client:
                refused_count += DAMAGED in str(client.pipeline(requests)[-1])[:200]
    assert refused_count >= len(kind.examples) // 2
    assert server.call("SET", "other", 1) == b"OK"


@pytest.mark.long
def test_a_script_cannot_dump_a_list_whose_first_page_is_damaged(start_server):
    server = load(start_server(f"--maxmemory {LIMIT_BYTES} --compression none"), TYPES["list"])
    # The whole list would be refused for its size.
    assert [server.call("LTRIM", "k", 1000, 1300), server.call("SAVE")] == [b"OK"] * 2
    server.restart()
    for path, content in contents(server.dir, "journal/*").items():
        with path.open("r+b") as segment:
            for found in re.finditer(rb"0000\d{5}:", content):
                segment.seek(found.start())
                segment.write(b"damage")
    assert DAMAGED in str(server.call("EVAL", "return redis.call('DUMP', KEYS[1])", 1, "k"))


# The following data is 17 times `maxmemory`, but never so small that it would fit the bound.
MANY_BYTES = max(17 * LIMIT_BYTES, 70 * MIB)


def send(server, commands, batch=200):
    commands = iter(commands)
    with server.connect() as client:
        while pipeline := list(itertools.islice(commands, batch)):
            assert not any(isinstance(reply, Refused) for reply in client.pipeline(pipeline))


@pytest.mark.long
@pytest.mark.serial
def test_a_transaction_over_many_cold_sets_and_its_replay_stay_within_the_limit(start_server):
    server, keys = start_server(f"--maxmemory {LIMIT_BYTES}"), range(MANY_BYTES // 35_000)
    members = [element(number)[:350] for number in range(100)]
    send(server, (("SADD", key, *members) for key in keys), batch=10)
    assert server.call("SAVE") == b"OK"
    server.restart()
    with memory_below(server, MEMORY_BYTES_MAX, "transaction"), server.connect() as client:
        assert client.pipeline([("MULTI",), *(("SADD", key, "new") for key in keys), ("EXEC",)])[-1] == [1] * len(keys)
    server.kill()
    with memory_below(server, MEMORY_BYTES_MAX, "replay"):
        server.start()
    with server.connect() as client:
        assert client.pipeline([("SCARD", key) for key in keys]) == [101] * len(keys)


@pytest.mark.long
@pytest.mark.parametrize("expiry", [(), ("EX", 100_000)], ids=["plain", "expiring"])
@pytest.mark.serial
def test_small_hashes_that_were_written_with_more_memory_are_loaded_within_the_limit(start_server, expiry):
    server, keys = start_server(), range(MANY_BYTES // 2_000)
    send(server, (("HSETEX", key, *expiry, "FIELDS", 2, "a", element(key), "b", element(-key)) for key in keys))
    assert server.call("SAVE") == b"OK"
    server.kill()
    server.flags = ["--maxmemory", str(LIMIT_BYTES)]
    with memory_below(server, MEMORY_BYTES_MAX, "restart"):
        server.start()
    assert (server.call("DBSIZE"), server.call("HGET", keys[-1], "a")) == (len(keys), element(keys[-1]))
    assert (server.call("HTTL", 0, "FIELDS", 1, "b")[0] > 0) == bool(expiry)


@pytest.mark.long
def test_a_value_of_a_large_mset_is_read_without_the_others(start_server):
    server = start_server(f"--maxmemory {LIMIT_BYTES}")
    pairs = (
        [part for key in range(first, first + 500) for part in (key, element(key))] for first in range(0, COUNT, 500)
    )
    send(server, (("MSET", *parts) for parts in pairs), batch=1)
    wait_until(lambda: int(server.info("memory")["used_memory"]) < 2 * LIMIT_BYTES + MIB, "the values have spilled")

    def read_bytes():
        return int(Path(f"/proc/{server.pid}/io").read_text().split()[1])

    keys, before = range(0, COUNT, 50), read_bytes()
    with server.connect() as client:
        assert all(client.call("GET", key) == element(key) for key in keys)
    print(f"{(read_bytes() - before) // len(keys)} bytes for each GET")
    assert read_bytes() - before < len(keys) * (12 << 10)
