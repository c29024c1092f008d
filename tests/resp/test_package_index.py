"""Loads the Debian package index twice, kills the server during the second load, and compares every acknowledged field.

    pkg:<name>:<version>:<architecture>   a hash with the fields of the package, and `Load` (1 or 2)
    sha256:<hash>                         a string: the package's key
    description:<md5>                     a string: the description

Some keys expire years from now, one second later in the second load. A lost write of the second load therefore shows in
`Load` or in the expiry time.
"""

import random
import shutil
import time
import zlib

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.harness import SYNC_MODES, Background, Server, StartServer, wait_until
from tests.harness.programs import run_program
from tests.harness.seed import SEED
from tests.harness.waiting import WAIT_SECONDS

pytestmark = pytest.mark.long

FAR_FUTURE_S = 4_000_000_000
PIPELINE_PACKAGES = 100
DIFFERENCES_SHOWN = 10
DAMAGES = ("hdel", "hset", "persist", "del")
PACKAGES_MIN = 1000


@pytest.fixture(scope="module")
def index() -> str:
    """The output of `apt-cache dumpavail`, some 60,000 packages."""
    if shutil.which("apt-cache") is None:
        pytest.skip("apt-cache is not installed")
    return run_program("apt-cache", "dumpavail", errors="surrogateescape").stdout


def parse(text: str, packages_max: int | None) -> list:
    """Entries as dicts of field to value, continuation lines kept; at most one of each name, version, architecture."""
    entries = {}
    for block in text.split("\n\n"):
        entry, name = {}, None
        for line in block.splitlines():
            if line.startswith(" ") and name is not None:
                entry[name] += "\n" + line
            elif ": " in line:
                name, entry[name] = line.split(": ", 1)
        if entry:
            entries.setdefault(package_key(entry), entry)
        if len(entries) == packages_max:
            break
    return list(entries.values())


def package_key(entry: dict) -> str:
    return f"pkg:{entry['Package']}:{entry['Version']}:{entry['Architecture']}"


def expire_at_s(key: str, share: int, load: int):
    """When `key` expires: one in `share` does, at a time that tells the loads apart."""
    mark = zlib.crc32(key.encode())
    return FAR_FUTURE_S + mark % 1_000_000 + load if mark % share == 0 else None


def package_writes(entry: dict, load: int) -> list:
    """Returns the writes that store one package, as (key, content, expiry time)."""
    key = package_key(entry)
    fields = entry | {"Load": str(load)}
    writes = [(key, fields, expire_at_s(key, 5, load))]
    if "SHA256" in entry:
        writes.append((f"sha256:{entry['SHA256']}", key, expire_at_s(entry["SHA256"], 7, load)))
    if "Description-md5" in entry:
        writes.append((f"description:{entry['Description-md5']}", entry["Description"], None))
    return writes


def queue(pipeline, key: str, content, expiry_s):
    """Adds the commands of one write."""
    if isinstance(content, dict):
        pipeline.hset(key, mapping=content)
        if expiry_s is not None:
            pipeline.expireat(key, expiry_s)
    else:
        pipeline.set(key, content, exat=expiry_s)


class Loader:
    """Sends packages in pipelines and remembers which pipelines were acknowledged whole."""

    def __init__(self, client):
        self.client = client
        self.acked = {}  # key -> (content, expiry_s)
        self.in_flight = {}  # The same, sent and not acknowledged.
        self.packages_acked = 0

    def load(self, entries: list, load: int):
        """Loads all entries, or until the connection breaks."""
        for start in range(0, len(entries), PIPELINE_PACKAGES):
            part = entries[start : start + PIPELINE_PACKAGES]
            writes = [write for entry in part for write in package_writes(entry, load)]
            pipeline = self.client.pipeline(transaction=False)
            for write in writes:
                queue(pipeline, *write)
            self.in_flight = {key: (content, expiry_s) for key, content, expiry_s in writes}
            pipeline.execute()
            self.acked.update(self.in_flight)
            self.in_flight = {}
            self.packages_acked += len(part)


def load_and_kill(server, loader, entries, rng):
    """Runs the second load, and kills the server between one third and two thirds of the way."""
    target = loader.packages_acked + rng.randrange(len(entries) // 3, 2 * len(entries) // 3)

    def load():
        with pytest.raises((redis.ConnectionError, ConnectionError)):
            while True:
                loader.load(entries, 2)

    loading = Background(load)
    wait_until(lambda: loading.done() or loader.packages_acked >= target, "the second load makes progress", timeout=240)
    assert loader.packages_acked >= target
    time.sleep(rng.uniform(0, 0.01))  # Varies the point of the kill.
    server.kill()
    loading.result()


def found(client, expected: dict):
    """Yields (key, content, expiry_s) as the server holds them: content None if absent, expiry None if none."""
    keys = list(expected)
    for start in range(0, len(keys), PIPELINE_PACKAGES):
        part = keys[start : start + PIPELINE_PACKAGES]
        pipeline = client.pipeline(transaction=False)
        for key in part:
            pipeline.hgetall(key) if isinstance(expected[key][0], dict) else pipeline.get(key)
            pipeline.expiretime(key)
        replies = pipeline.execute()
        for key, content, expiry_s in zip(part, replies[::2], replies[1::2], strict=True):
            yield key, content or None, expiry_s if 0 <= expiry_s else None


def compare(client, loader) -> tuple:
    """Counts of (keys, fields compared, missing, different) and the first differences, in words."""
    keys = fields = missing = different = 0
    shown = []
    for key, content, expiry_s in found(client, loader.acked):
        want, want_expiry_s = loader.acked[key]
        later, later_expiry_s = loader.in_flight.get(key, (want, want_expiry_s))
        want_fields = want if isinstance(want, dict) else {"": want}
        later_fields = later if isinstance(later, dict) else {"": later}
        have = content if isinstance(content, dict) else {} if content is None else {"": content}
        keys += 1
        fields += len(want_fields)
        lost = [field for field in want_fields if field not in have]
        wrong = [field for field in have if have[field] not in (want_fields.get(field), later_fields.get(field))]
        wrong += ["expiry"] if expiry_s not in (want_expiry_s, later_expiry_s) else []
        missing += len(lost)
        different += len(wrong)
        shown += [f"{key}: missing {lost}, different {wrong}"] if lost or wrong else []
    return (keys, fields, missing, different), shown[:DIFFERENCES_SHOWN]


def damage(client, loader, kind: str):
    """Damages one acknowledged key."""
    key = next(key for key, (content, expiry_s) in loader.acked.items() if isinstance(content, dict) and expiry_s)
    act = {
        "hdel": lambda: client.hdel(key, "Maintainer"),
        "hset": lambda: client.hset(key, "Version", "0"),
        "persist": lambda: client.persist(key),
        "del": lambda: client.delete(key),
    }
    act[kind]()


def loader_for(server: Server) -> Loader:
    options = {"decode_responses": True, "encoding_errors": "surrogateescape", "retry": Retry(NoBackoff(), 0)}
    return Loader(redis.Redis(port=server.port, socket_timeout=WAIT_SECONDS, **options))


@pytest.mark.crash
@pytest.mark.parametrize(
    ("packages", "sync"),
    [
        (5000, "everysec"),
        *(pytest.param(None, sync, marks=[pytest.mark.slow, pytest.mark.timeout(1200)]) for sync in SYNC_MODES),
    ],
)
def test_acknowledged_fields_survive_a_kill(start_server: StartServer, index: str, packages: int | None, sync: str):
    entries = parse(index, packages)
    assert len(entries) >= PACKAGES_MIN, "the package index is incomplete; run `apt-get update`"
    server = start_server(sync=sync)
    loader = loader_for(server)
    loader.load(entries, 1)
    load_and_kill(server, loader, entries, random.Random(SEED))
    server.start()
    (keys, _, missing, different), shown = compare(loader.client, loader)
    assert keys >= len(entries)
    assert (missing, different) == (0, 0), shown


@pytest.mark.parametrize("kind", DAMAGES)
def test_comparison_detects_damage(server: Server, index: str, kind: str):
    loader = loader_for(server)
    loader.load(parse(index, 100), 1)
    assert compare(loader.client, loader)[1] == []
    damage(loader.client, loader, kind)
    assert len(compare(loader.client, loader)[1]) == 1
