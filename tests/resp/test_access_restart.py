"""A clean restart keeps the idle times and frequencies of keys that were only read since their checkpoint."""

import pytest

from tests.harness import wait_until

KEY_COUNT = 2000
HOT = range(0, KEY_COUNT, 10)


def fill_and_read(server, option="IDLETIME", age=10_000):
    """Stores keys that are all equally old, and then reads the hot ones."""
    with server.connect() as client:
        payload = client.pipeline([("SET", 0, bytes(100)), ("DUMP", 0), ("DEL", 0)])[1]
        commands = [("RESTORE", number, 0, payload, option, age) for number in range(KEY_COUNT)]
        assert set(client.pipeline([*commands, ("SAVE",)])) == {b"OK"}
        client.pipeline([("MGET", *HOT)] * 5)


def recently_used(server):
    with server.connect() as client:
        idle_times = client.pipeline([("OBJECT", "IDLETIME", number) for number in range(KEY_COUNT)])
    return [number for number, seconds in enumerate(idle_times) if seconds < 5000]


@pytest.mark.parametrize(("policy", "option", "age"), [("allkeys-lru", "IDLETIME", 10_000), ("allkeys-lfu", "FREQ", 0)])
def test_a_cache_keeps_its_hot_keys_after_a_restart(start_server, policy, option, age):
    server = start_server("--partitions 4 --maxmemory-policy", policy)
    fill_and_read(server, option, age)
    key_files = set(server.dir.rglob("*.keys"))
    assert server.stop() == 0
    assert key_files == set(server.dir.rglob("*.keys")) != set(), "no value is written again"
    server.start()
    assert server.call("CONFIG", "SET", "maxmemory", "1gb") == b"OK"
    limit = int(server.info()["larder_used_memory_with_spilled"]) - 100 * KEY_COUNT // 2
    assert server.call("CONFIG", "SET", "maxmemory", limit) == b"OK"
    wait_until(lambda: server.call("DBSIZE") < 0.75 * KEY_COUNT, "keys are evicted")
    assert server.call("EXISTS", *HOT) == len(HOT)


@pytest.mark.long
def test_keys_that_stay_cold_keep_their_idle_times_through_two_restarts(start_server):
    server = start_server("--partitions 1")
    names = [f"{number:01000}" for number in range(KEY_COUNT)]
    with server.connect() as client:
        payload = client.pipeline([("SET", "model", 1), ("DUMP", "model"), ("DEL", "model")])[1]
        client.pipeline([*(("RESTORE", name, 0, payload, "IDLETIME", 10_000) for name in names), ("SAVE",)])
        client.call("MGET", *names[::10])
    server.flags += ["--maxmemory", "1500kb"]
    server.restart()
    assert server.call("GET", names[1]) == b"1"
    server.restart()
    assert int(server.info()["larder_cold_keys"]) == KEY_COUNT
    assert [server.call("OBJECT", "IDLETIME", name) < 5000 for name in names[:3]] == [True, True, False]
    assert server.call("QUOTA", "SET", "database-bytes", 0, "1500kb", "EVICT") == b"OK"
    wait_until(lambda: server.call("SET", "key", 1) and server.call("DBSIZE") < 0.8 * KEY_COUNT, "keys are evicted")
    assert server.call("EXISTS", *names[::10]) == len(names[::10])


@pytest.mark.long
def test_a_member_keeps_the_idle_times(start_cluster):
    (node,) = start_cluster("--partitions 4", size=1).nodes
    fill_and_read(node)
    node.restart()
    assert recently_used(node) == list(HOT)


@pytest.mark.long
def test_an_old_or_damaged_file_does_no_harm(start_server):
    server = start_server("--partitions 1")
    fill_and_read(server)
    path = server.dir / "ACCESS"
    assert server.stop() == 0
    saved = path.read_bytes()
    assert len(saved) < 9 * KEY_COUNT
    server.start()
    assert server.call("SET", 1, "new") == b"OK"

    def flipped(offset):
        return saved[:offset] + bytes([saved[offset] ^ 0x40]) + saved[offset + 1 :]

    for content in [saved, saved[:20], saved[:-1], flipped(7), flipped(31), flipped(100)]:
        assert server.stop() == 0
        path.write_bytes(content)
        server.start()
        assert recently_used(server) == (sorted([1, *HOT]) if content == saved else [1])
        assert not path.exists()


def test_a_replayed_key_has_the_initial_frequency(start_server):
    server = start_server("--partitions 1 --maxmemory-policy allkeys-lfu --lfu-decay-time 0")
    assert server.call("SET", "key", 1) == b"OK"
    server.restart(kill=True)
    assert server.call("OBJECT", "FREQ", "key") == 5


@pytest.mark.long
def test_a_replicated_key_has_the_initial_frequency(start_cluster):
    cluster = start_cluster("--partitions 1 --lfu-decay-time 0", size=2)
    follower = cluster.follower()
    assert follower.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu") == b"OK"
    assert cluster.leader().call("SET", "key", 1) == b"OK"
    cluster.make_leader(follower)
    assert follower.call("OBJECT", "FREQ", "key") == 5


@pytest.mark.parametrize(
    "wrap", [list, lambda commands: [("MULTI",), *commands, ("EXEC",)]], ids=["pipeline", "transaction"]
)
@pytest.mark.parametrize("command", [("GET",), ("SET", "x")], ids=["GET", "SET"])
def test_each_use_in_a_batch_can_raise_the_frequency(start_server, wrap, command):
    """A thousand uses raise the counter from 5 to about 19."""
    server, frequencies = start_server("--maxmemory-policy allkeys-lfu"), []
    with server.connect() as client:
        for key in range(9):
            client.call("SET", key, "x")
            client.pipeline(wrap([(command[0], key, *command[1:])] * 1000))
            frequencies.append(client.call("OBJECT", "FREQ", key))
    assert 14 <= sorted(frequencies)[4] <= 25, frequencies
