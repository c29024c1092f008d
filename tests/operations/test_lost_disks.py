"""A server that has lost its disks is started again, empty, with the same place for its backups."""

import json
import re
import shutil

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.health import findings, wait_for_finding
from tests.harness.shards import detach
from tests.operations.backups import SMALL, backups_in, write_keys
from tests.operations.recovery import mark, put, restored, start_bucket, wait_for_base, wait_until_archived

pytestmark = pytest.mark.long

LATEST = ("--until", "latest")
USAGE = 2
KEY_COUNT = 50
WARNING = "has an earlier history with data"


class Site:
    """One configuration, which runs on new disks each time."""

    def __init__(self, start_server, start_cluster, home, kind, place):
        self.start_server, self.start_cluster, self.home, self.kind = start_server, start_cluster, home, kind
        self.target, self.env = start_bucket(start_server) if place == "bucket" else (home / "backups", {})
        self.flags = [SMALL, "--archive-interval 1 --archive", self.target]
        self.nodes = []

    def start(self, *flags, **options):
        """Returns the single node, or member 1."""
        options |= {"env": self.env}
        if self.kind == "single":
            self.nodes = [self.start_server(*self.flags, *flags, http=True, **options)]
        else:
            cluster = self.start_cluster(*self.flags, *flags, size=2, **options)
            self.nodes = cluster.nodes
            if self.kind == "shards":
                detach(cluster, 0)
        wait_for_base(self.nodes[0])
        return self.nodes[0]

    def lose_disks(self):
        wait_until_archived(self.nodes[0])
        for node in self.nodes:
            node.kill()

    def restore(self, *flags, source=None):
        data_dir = self.home / "restored"
        shutil.rmtree(data_dir, ignore_errors=True)
        result = run_larder("restore", source or self.target, "--data-dir", data_dir, *flags, env=self.env)
        assert data_dir.exists() == (result.returncode == 0), (result, list(data_dir.rglob("*")))
        return result

    def refusal(self, *flags):
        """Checks that a restore is refused, and returns the history that it proposes."""
        result = self.restore(*flags)
        assert result.returncode == USAGE and "the result would be empty" in result.stderr, result
        return re.search(r"`--history (\w{32})`", result.stderr)[1]


@pytest.fixture
def new_site(start_server, start_cluster, tmp_path):
    return lambda kind="single", place="directory": Site(start_server, start_cluster, tmp_path, kind, place)


def listed(result):
    """Returns the mark and the kilobytes of each history that a restore has printed."""
    lines = re.findall(r"server (\w{32})(?: \((\w+)\))?: ([\d.]+) KB.* can be restored: 2\S+Z", result.stderr)
    return {history: (word, float(size)) for history, word, size in lines}


@pytest.mark.parametrize("place", ["directory", "bucket"])
@pytest.mark.parametrize("kind", ["single", "cluster", "shards"])
def test_the_empty_history_is_not_restored_by_accident(new_site, kind, place):
    site = new_site(kind, place)
    original = site.start()
    write_keys(original, "key", KEY_COUNT)
    site.lose_disks()
    assert WARNING not in original.log()

    empty = site.start()
    moment = mark(empty)
    wait_until_archived(empty)
    lost = site.refusal(*LATEST)
    assert site.refusal() == site.refusal("--until", moment) == lost
    for node in site.nodes:
        finding = wait_for_finding(node, "earlier-history", severity="notice")
        assert lost in finding["detail"]
    assert WARNING in empty.log() and f"--history {lost}" in empty.log()
    with restored(site.target, *LATEST, "--history", lost, env=site.env) as copy:
        assert copy.call("DBSIZE") == KEY_COUNT

    (new,) = listed(site.restore(*LATEST)).keys() - {lost}
    backup = re.search(r"wrote a backup .*/(2\S+Z)", empty.log())[1]
    assert site.restore(*LATEST, "--history", new).returncode == 0
    assert site.restore(source=f"{site.target}/{backup}").returncode == 0

    assert empty.call("SET", "since", "x") == b"OK"
    site.lose_disks()
    result = site.restore(*LATEST)
    assert result.returncode == 0 and re.search(rf"larder: warning: .*--history {lost}", result.stderr), result
    histories = listed(result)
    assert (histories[lost][0], histories[new][0]) == ("", "restored")
    assert histories[new][1] < 100 < histories[lost][1]


@pytest.mark.parametrize("write", [("SET", "key", "x"), ("ADDJOB", "queue", "x", 0), "blob"], ids=str)
def test_one_key_job_or_blob_is_data_but_what_the_settings_create_is_not(new_site, tmp_path, write):
    definitions = tmp_path / "definitions.json"
    queue = {"name": "declared", "vhost": "/", "durable": True, "auto_delete": False, "arguments": {}}
    definitions.write_text(json.dumps({"queues": [queue]}))
    site, flags = new_site(), ("--s3-buckets declared --amqp-definitions", definitions)
    original = site.start(*flags, s3=True, amqp=True)
    if write == "blob":
        put(original, "small", size=10)
    else:
        assert isinstance(original.call(*write), bytes)
    site.lose_disks()
    empty = site.start(*flags, s3=True, amqp=True)
    wait_until(lambda: "imported `amqp-definitions`" in empty.log(), "the queue is declared")
    assert (empty.call("QSET", "configured", "MAXLEN", 5), empty.call("EXISTS", "configured")) == (b"OK", 1)
    assert (empty.call("SET", "probe", "x"), empty.call("DEL", "probe")) == (b"OK", 1)
    wait_until_archived(empty)
    site.refusal(*LATEST)
    # Checkpoints have the same state.
    empty.restart()
    assert run_larder("backup", site.target, "--port", empty.port).returncode == 0
    site.refusal()
    wait_for_finding(empty, "earlier-history")


def test_scheduled_backups_without_an_archive(start_server, tmp_path):
    target = tmp_path / "backups"
    flags = (SMALL, "--backup-schedule '0 0 29 2 *' --archive-interval 1 --backup-dir", target)
    original = start_server(*flags)
    wait_until(lambda: backups_in(target), "the first backup")
    write_keys(original, "key", 1)
    original.restart()
    wait_until(lambda: run_larder("backup", target, "--port", original.port).returncode == 0, "a second backup")
    original.kill()
    earlier = backups_in(target)
    empty = start_server(*flags, http=True)
    wait_until(lambda: len(backups_in(target)) > len(earlier), "the empty backup")
    result = run_larder("restore", target, "--data-dir", tmp_path / "restored")
    assert result.returncode == USAGE and "--history" in result.stderr, result
    wait_for_finding(empty, "earlier-history")
    for backup in earlier:
        backup.rename(tmp_path / backup.name)
    wait_until(lambda: "earlier-history" not in findings(empty), "the notice ends")


def test_an_earlier_history_without_data_does_not_count(new_site):
    site = new_site()
    site.start()
    site.lose_disks()
    second = site.start()
    site.lose_disks()
    result = site.restore(*LATEST)
    assert (result.returncode, len(listed(result)), "warning" in result.stderr) == (0, 2, False), result
    assert WARNING not in second.log()


@pytest.mark.parametrize("kind", ["single", "cluster"])
def test_a_restored_server_gets_no_warning(new_site, kind):
    site = new_site(kind)
    write_keys(site.start(), "key", KEY_COUNT)
    site.lose_disks()
    with restored(site.target, *LATEST) as copy:
        copy.flags += ["--archive-interval", "1", "--archive", str(site.target)]
        copy.restart()
        wait_for_base(copy)
        wait_until_archived(copy)
        assert "earlier-history" not in findings(copy) and WARNING not in copy.log()
        result = site.restore(*LATEST)
    assert (result.returncode, len(listed(result)), "warning" in result.stderr) == (0, 2, False), result
