"""Random changes of a versioned bucket, against a model. Every version must be readable, and no file may be left over."""

import json
import random
from urllib.parse import quote

import pytest

from tests.harness import Refused, run_larder, wait_until
from tests.harness.versions import each_version
from tests.operations.recovery import restored

NAMES = [b"a", b"a\0", b"a\0b", b"a/1", b"a/2", b"b"]
INLINE_BYTES_MAX = 48 << 10


class Model:
    """`versions` has the ID and the body of each version of a name, newest first. A delete marker has the body None."""

    def __init__(self, seed):
        self.random, self.status, self.versions = random.Random(seed), None, {name: [] for name in NAMES}

    def add(self, name, version, body):
        assert (version == b"null") == (self.status != "Enabled")
        self.versions[name] = [(version, body), *(one for one in self.versions[name] if one[0] != version)]

    def step(self, connection):
        def call(*args):
            reply = connection.call("BLOB", *args)
            assert not isinstance(reply, Refused), (args[:3], reply)
            return reply

        name, choice = self.random.choice(NAMES), self.random.random()
        if choice < 0.04:
            self.status = self.random.choice(["Enabled", "Enabled", "Suspended"])
            call("SETCONFIG", "box", "VERSIONING", json.dumps({"Status": self.status}))
        elif choice < 0.55:
            body = self.random.randbytes(self.random.choice([10, 10, INLINE_BYTES_MAX + 1]))
            # The field makes the versions fill several runs.
            self.add(name, call("PUT", "box", name, body, "META", "pad", "x" * 1500, "WITHVERSION")[1], body)
        elif choice < 0.7:
            count, marker = call("DEL", "box", name, "WITHVERSION")
            assert count == any(body for _, body in self.versions[name][:1])
            if self.status:
                self.add(name, marker, None)
            else:
                self.versions[name] = []
        elif self.versions[name]:
            version, body = self.versions[name].pop(
                self.random.choice([0, self.random.randrange(len(self.versions[name]))])
            )
            assert call("DELVERSION", "box", name, version) == (b"blob" if body else b"marker")

    def run(self, server, count):
        with server.connect() as connection:
            for _ in range(count):
                self.step(connection)

    def file_count(self):
        return sum(len(body or b"") > INLINE_BYTES_MAX for versions in self.versions.values() for _, body in versions)

    def check(self, server):
        every = [(name, place, *one) for name in NAMES for place, one in enumerate(self.versions[name])]
        expected = [(name, len(body or b""), version, place == 0, body is None) for name, place, version, body in every]
        count = ("COUNT", self.random.choice([1, 7, 1000]))
        assert [(one[0], one[1], *one[4:]) for one in each_version(server, "box", "", *count)] == expected
        grouped = [
            one if isinstance(one, bytes) else one[0]
            for one in each_version(server, "box", "", "DELIMITER", "/", *count)
        ]
        folders = {b"a/" for name, *_ in every if b"/" in name}
        assert sorted(grouped) == sorted([name for name, *_ in every if b"/" not in name] + list(folders))
        current = {name: body for name, place, _, body in every if place == 0 and body}
        assert [one[0] for one in server.call("BLOB", "LIST", "box", "")[0]] == list(current)
        stat = server.call("BLOB", "STAT", "box")
        assert stat[1:4:2] == [len(current), sum(map(len, current.values()))]
        assert not self.status or stat[1] + stat[7] == len(every)
        http = server.http()
        for name, _, version, body in every:
            reply = http.request("GET", f"/v1/blobs/box/{quote(name)}?version-id={version.decode()}")
            assert reply.body == body if body else reply.status == 404
        http.close()

    def wait_for_files(self, server):
        wait_until(
            lambda: len(server.blob_files()) == self.file_count(), "the node has exactly the files of all versions"
        )


def test_versions_survive_kills_and_compaction(start_server):
    server, model = start_server(http=True), Model(1)
    server.call("BLOB", "CREATE", "box")
    for number in range(3):
        model.run(server, 150)
        if number == 1:
            assert not isinstance(server.call("COMPACT"), Refused)
        server.restart(kill=True)
        model.check(server)
    model.wait_for_files(server)
    server.stop()
    assert f"blobs: {model.file_count()} files" in run_larder("check", "--data-dir", server.dir, check=True).stdout


def test_pages_of_files_miss_no_version_that_moves_between_them(start_server):
    server, large = start_server(), bytes(INLINE_BYTES_MAX + 1)
    with server.connect() as connection:
        connection.pipeline(
            [
                ("BLOB", "CREATE", "box", "OBJECTLOCK"),
                ("BLOB", "PUT", "box", "a", large),
                ("BLOB", "PUT", "box", "b", large),
            ]
        )
        later = [reply[1] for reply in connection.pipeline([("BLOB", "PUT", "box", "a", "x", "WITHVERSION")] * 1001)]
        first, cursor = connection.call("BLOB", "FILES", "box", "")
        # The large version of `a` becomes current, and that of `b` stops being so.
        connection.pipeline(
            [*(("BLOB", "DELVERSION", "box", "a", version) for version in later), ("BLOB", "DEL", "box", "b")]
        )
        second, end = connection.call("BLOB", "FILES", "box", cursor)
    assert (first, end) == (b"", None)
    assert {second[:16].hex(), second[16:].hex()} == {path.name for path in server.blob_files()}


@pytest.mark.long
@pytest.mark.elections
def test_versions_survive_failovers_a_new_member_and_a_restore(start_cluster, tmp_path):
    cluster, model = start_cluster(), Model(2)
    cluster.leader().call("BLOB", "CREATE", "box")
    for _ in range(2):
        model.run(cluster.follower(), 150)
        cluster.leader().restart(kill=True)
        cluster.term()
    cluster.remove(cluster.follower())
    model.run(cluster.leader(), 100)
    new = cluster.add()
    model.run(new, 100)
    model.check(new)
    for node in cluster.running():
        model.wait_for_files(node)
    run_larder("backup", tmp_path, "--port", new.port, check=True)
    with restored(next(path for path in tmp_path.iterdir() if path.is_dir())) as copy:
        model.check(copy)
        model.run(copy, 50)
        model.check(copy)
        model.wait_for_files(copy)
