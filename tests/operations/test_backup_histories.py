"""A copy of a cluster or of a data directory that runs beside the original, with the same place for backups."""

import re
import shutil

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.files import contents, find
from tests.harness.shards import detach, shards_of
from tests.operations.backups import DATA_CORRUPT, SMALL, VALUE, backups_in, restore, take_backup, write_keys
from tests.operations.recovery import (
    EVERY_SECOND,
    Target,
    mark,
    restored,
    start_bucket,
    wait_for_base,
    wait_for_full_retention,
    wait_until_archived,
)

FLAGS = f"{SMALL} --archive-interval 1 --archive"
LATEST = ("--until", "latest")
RARELY = "--backup-schedule '0 0 29 2 *'"


@pytest.fixture
def target(tmp_path):
    return tmp_path / "backups"


def replace_directory(node, source, kind="copy"):
    """Gives a stopped node the files of `source`. In a snapshot, nothing shows that they are in another directory."""
    shutil.copytree(source, node.home / "new")
    shutil.rmtree(node.dir)
    (node.home / "new").rename(node.dir)
    if kind == "snapshot":
        (node.dir / "BACKUPS").unlink(missing_ok=True)


def push(server, value, db=0):
    def is_pushed():
        with server.connect() as client:
            return client.call("SELECT", db) == b"OK" and isinstance(client.call("SADD", "writes", value), int)

    wait_until(is_pushed, f"{value} is written", ignore=(OSError, EOFError))


def writes_in(source, *flags, db=0, env=None):
    with restored(source, *flags, env=env) as copy:
        return writes_of(copy, db)


def writes_of(server, db):
    with server.connect() as client:
        assert client.call("SELECT", db) == b"OK"
        members = wait_until(lambda: isinstance(reply := client.call("SMEMBERS", "writes"), list) and reply, "a reply")
        return sorted(member.decode() for member in members)


def histories(source, env=None):
    result = run_larder("check", "--data-dir", source, env=env)
    assert result.returncode == 0, result
    return set(re.findall(r"server ([0-9a-f]{32})", result.stdout + result.stderr))


def chains(target):
    return sorted(path.parent.name for path in find(target, "log/*Z/TIP"))


def shard_chains(target):
    """Returns the chains of the shards that are in a backup. That of a new shard begins earlier."""
    tips = find(target, "log/shards/*/*Z/TIP")
    return [tip for tip in tips if any(find(target, f"2*Z/shards/{tip.parents[1].name}"))]


def run_side_by_side(original, twin, kind, db=0):
    """Makes `twin` a copy of `original`, and lets both write and archive."""
    wait_for_base(original)
    push(original, "common", db)
    assert original.stop() == 0
    assert twin.stop() == 0
    replace_directory(twin, original.dir, kind)
    twin.flags = original.flags
    original.start()
    wait_until_archived(original)
    twin.start()
    for turn in range(2):
        for name, server in [("original", original), ("twin", twin)]:
            push(server, f"{name} {turn}", db)
        for server in (original, twin):
            wait_until_archived(server)
    assert (twin.stop(), original.stop()) == (0, 0)


SEPARATE = [["common", "original 0", "original 1"], ["common", "twin 0", "twin 1"]]


@pytest.mark.long
@pytest.mark.parametrize(("kind", "db"), [("copy", 0), ("snapshot", 0), ("copy", 1), ("snapshot", 1)])
def test_a_copy_of_a_cluster_has_its_own_archive(start_cluster, target, kind, db):
    cluster = start_cluster(FLAGS, target, size=1)
    if db:
        detach(cluster, db)
        wait_until(lambda: shard_chains(target), "the shard is archived")
    (first,) = wait_until(lambda: chains(target), "the archive has begun")
    run_side_by_side(cluster.leader(), start_cluster(SMALL, size=1).leader(), kind, db)
    assert len({name[:32] for name in chains(target)}) == len(chains(target)) == 2
    found = {name: writes_in(target, *LATEST, "--history", name, db=db) for name in histories(target)}
    assert sorted(found.values()) == SEPARATE
    assert kind == "snapshot" or found[first[:32]] == SEPARATE[0]


@pytest.mark.long
@pytest.mark.elections
def test_a_shard_that_another_member_leads_makes_the_cluster_start_a_new_history(start_cluster, tmp_path):
    target = Target(tmp_path)
    cluster = start_cluster(FLAGS, target.link, size=2)
    detach(cluster, 1)
    push(cluster.leader(), "common", 1)
    wait_until(lambda: shard_chains(target.dir), "the shard is archived")
    wait_until_archived(cluster.leader())

    def restart(change):
        for node in cluster.nodes:
            node.kill()
            change(node.dir / "shards", node.home / "earlier")
        target.fail()
        cluster.heal()
        cluster.wait_until_serving()

    restart(shutil.copytree)
    target.repair()
    push(cluster.leader(), "original", 1)
    wait_until_archived(cluster.leader())
    (first,) = chains(target.dir)
    restart(lambda shards, earlier: (shutil.rmtree(shards), earlier.rename(shards)))
    push(cluster.leader(), "twin", 1)
    member = wait_until(lambda: shards_of(cluster.leader(), 1)[0]["leader"], "the shard has a leader")
    cluster.make_leader(next(node for node in cluster.nodes if cluster.member_id(node) != member))
    target.repair()
    wait_until(lambda: len(chains(target.dir)) == 2, "a new history begins")
    wait_until_archived(cluster.leader())
    assert writes_in(target.dir, *LATEST, "--history", first[:32], db=1) == ["common", "original"]
    assert writes_in(target.dir, *LATEST, db=1) == ["common", "twin"]


@pytest.mark.long
def test_a_rescued_shard_continues_the_history(start_cluster, target):
    cluster = start_cluster(FLAGS, target, size=1)
    node = cluster.leader()
    detach(cluster, 1)
    push(node, "before", 1)
    wait_until(lambda: shard_chains(target), "the shard is archived")
    assert node.stop() == 0
    run_larder("cluster", "rescue", "--data-dir", node.dir, "--shard", 1, "--force", check=True)
    node.start()
    push(node, "after", 1)
    wait_until(lambda: len(shard_chains(target)) == 2, "the rescued shard is archived")
    assert node.stop() == 0
    assert len(chains(target)) == 1
    assert writes_in(target, *LATEST, db=1) == ["after", "before"]


@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_snapshot_that_takes_the_history_keeps_the_backups_of_the_original(
    start_server, start_cluster, target, tmp_path, is_cluster
):
    def start(*flags):
        return start_cluster(*flags, size=1).leader() if is_cluster else start_server(*flags)

    original, twin = start(FLAGS, target), start(FLAGS, tmp_path / "unused")
    wait_for_base(original)
    earlier = set(backups_in(target))
    assert twin.stop() == 0
    # The directory of a snapshot has the identity that its BACKUPS names.
    identity = (twin.dir / "BACKUPS").read_text().splitlines()[1]
    for path in twin.dir.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    original.pause() if is_cluster else original.stop()
    shutil.copytree(original.dir, twin.dir, dirs_exist_ok=True)
    server, _, *rest = (twin.dir / "BACKUPS").read_text().splitlines(keepends=True)
    (twin.dir / "BACKUPS").write_text("".join([server, identity, "\n", *rest]))
    twin.flags = original.flags
    twin.start()
    wait_until_archived(twin)
    original.resume() if is_cluster else original.start()
    wait_until(lambda: set(backups_in(target)) - earlier, "the original begins a new history")
    earlier = set(backups_in(target))
    twin.flags = [*twin.flags, EVERY_SECOND[0], "* * * * * *", "--backup-keep", "1"]
    twin.restart()
    own = wait_until(lambda: set(backups_in(target)) - earlier, "the snapshot writes a backup")
    wait_until(lambda: own.isdisjoint(backups_in(target)), "that backup expires")
    if is_cluster:
        wait_for_full_retention(target)
    assert earlier <= set(backups_in(target))


@pytest.mark.long
def test_a_cluster_and_its_snapshot_without_an_archive_expire_only_their_own_backups(start_cluster, target):
    original = start_cluster(SMALL, *EVERY_SECOND, "--backup-keep 1 --backup-dir", target, size=1).leader()
    twin = start_cluster(SMALL, size=1).leader()
    assert (original.stop(), twin.stop()) == (0, 0)
    replace_directory(twin, original.dir, "snapshot")
    twin.flags = original.flags

    def run_until_a_backup_expires(server, name):
        """Returns the backups that the server leaves behind."""
        earlier = set(backups_in(target))
        server.start()
        push(server, name)
        before = set(backups_in(target))
        own = wait_until(lambda: set(backups_in(target)) - before, "it writes a backup")
        wait_until(lambda: own.isdisjoint(backups_in(target)), "that backup expires")
        if earlier:
            wait_for_full_retention(target)
        assert server.stop() == 0
        return set(backups_in(target)) - earlier

    of_original = run_until_a_backup_expires(original, "original")
    of_twin = run_until_a_backup_expires(twin, "twin")
    assert of_original <= set(backups_in(target))
    run_until_a_backup_expires(original, "original")
    assert of_twin <= set(backups_in(target))
    assert sorted(writes_in(target, "--history", name) for name in histories(target)) == [["original"], ["twin"]]


def take_snapshot(source, node):
    """Gives the stopped `node` the files of the running `source`."""
    source.pause()
    replace_directory(node, source.dir, "snapshot")
    source.resume()


def run_retention(node, target):
    """Starts `node` with a dense schedule, and waits until it has expired one of its own backups."""
    node.flags = [*SMALL.split(), EVERY_SECOND[0], "* * * * * *", "--backup-keep", "1", "--backup-dir", str(target)]
    earlier = set(backups_in(target))
    node.start()
    seen = set()

    def has_expired():
        present = set(backups_in(target))
        seen.update(present - earlier)
        return seen - present

    wait_until(has_expired, "a new backup expires")


@pytest.mark.long
@pytest.mark.parametrize("writer", ["leader", "follower"])
def test_a_snapshot_does_not_expire_the_later_manual_backups_of_a_stopped_cluster(start_cluster, target, writer):
    cluster = start_cluster(SMALL, RARELY, "--backup-dir", target, size=2)
    wait_until(lambda: backups_in(target), "the first backup")
    for node in cluster.nodes:
        node.pause()
    for node in cluster.nodes:
        shutil.copytree(node.dir, node.home / "snapshot")
    for node in cluster.nodes:
        node.resume()
    manual = take_backup(getattr(cluster, writer)(), target)
    assert not (manual / "BACKUP_KEEP").exists(), "its own cluster can expire it"
    for node in cluster.nodes:
        node.kill()
        replace_directory(node, node.home / "snapshot", "snapshot")
        node.flags[node.flags.index("--backup-schedule") + 1] = "* * * * * *"
        node.flags += ["--backup-keep", "1", "--cluster-election-timeout", "500"]
    cluster.heal()
    wait_until(lambda: not manual.exists() or (manual / "BACKUP_KEEP").exists(), "the snapshot finds the backup")
    assert manual.exists()


@pytest.mark.long
@pytest.mark.parametrize("writer", ["client", "archiver"])
def test_a_snapshot_does_not_expire_the_later_backups_of_a_cluster_without_a_schedule(start_cluster, target, writer):
    original = start_cluster(SMALL, size=1).leader()
    twin = start_cluster(SMALL, size=1).leader()
    twin.kill()
    take_snapshot(original, twin)
    if writer == "archiver":
        assert original.stop() == 0
        original.flags += ["--archive", str(target)]
        original.start()
        wait_for_base(original)
    else:
        take_backup(original, target)
    assert original.stop() == 0
    (later,) = backups_in(target)
    run_retention(twin, target)
    wait_for_full_retention(target)
    assert later.exists()


@pytest.mark.long
def test_the_oldest_backup_is_compared_with_the_archive_or_restore_says_so(start_cluster, target, tmp_path):
    node = start_cluster(FLAGS, target, size=1).leader()
    wait_for_base(node)
    (first,) = backups_in(target)

    def chunks_with(value):
        return [chunk for chunk, content in contents(target, "log/*/*.log").items() if value in content]

    for value in ("early", "last"):
        push(node, value)
        wait_until(lambda value=value: chunks_with(value.encode()), "the write is archived")
    oldest = take_backup(node, target)
    push(node, "after the backup")
    wait_until_archived(node)
    shutil.rmtree(first)
    node.flags += ["--backup-schedule", "* * * * * *", "--backup-keep", "1000"]
    node.restart()
    wait_until(lambda: not chunks_with(b"early"), "the start of the archive expires", ignore=OSError)
    assert node.stop() == 0
    for later in set(backups_in(target)) - {oldest}:
        shutil.rmtree(later)
    assert "cannot be compared" not in restore(target, tmp_path / "compared", *LATEST).stderr
    (last,) = chunks_with(b"last")
    last.unlink()
    result = restore(target, tmp_path / "uncompared", *LATEST)
    assert (result.returncode, "cannot be compared" in result.stderr) == (0, True), result


@pytest.mark.long
def test_a_snapshot_does_not_expire_the_backups_that_it_shares_with_the_running_original(start_cluster, target):
    original = start_cluster(SMALL, RARELY, "--backup-dir", target, size=1).leader()
    twin = start_cluster(SMALL, size=1).leader()
    twin.kill()
    wait_until(lambda: backups_in(target), "the first backup")
    take_backup(original, target)
    shared = backups_in(target)
    take_snapshot(original, twin)
    run_retention(twin, target)
    assert all(backup.exists() for backup in shared)
    wait_until(lambda: all((backup / "BACKUP_KEEP").exists() for backup in shared), "the original keeps them")


def test_the_manual_backup_of_a_snapshot_that_comes_second_is_kept(start_cluster, target):
    original = start_cluster(SMALL, RARELY, "--backup-dir", target, size=1).leader()
    twin = start_cluster(SMALL, size=1).leader()
    twin.kill()
    wait_until(lambda: backups_in(target), "the first backup")
    take_snapshot(original, twin)
    assert not (take_backup(original, target) / "BACKUP_KEEP").exists()
    twin.start()
    push(twin, "twin")
    assert (take_backup(twin, target) / "BACKUP_KEEP").exists()


@pytest.mark.long
def test_a_restarted_cluster_expires_its_manual_backups_without_another_scheduled_one(start_cluster, target):
    node = start_cluster(SMALL, RARELY, "--backup-keep 1 --backup-dir", target, size=1).leader()
    (first,) = wait_until(lambda: backups_in(target), "the first backup")
    manual = take_backup(node, target)
    assert node.stop() == 0
    # The last scheduled time was missed.
    first.rename(target / "2020-01-01T00-00-00Z")
    manual.rename(target / "2020-01-02T00-00-00Z")
    node.start()
    wait_until(lambda: len(found := backups_in(target)) == 1 and manual <= found[0], "both expire")


@pytest.mark.long
@pytest.mark.parametrize("accepted", ["while it archives", "before the original's write", "after the original's end"])
def test_a_recovery_stops_before_a_cluster_and_its_snapshot_have_archived_different_shards(
    start_cluster, target, tmp_path, accepted
):
    cluster = start_cluster(FLAGS, target, size=1)
    node = cluster.leader()
    for db in (1, 2):
        detach(cluster, db)
        push(node, "common", db)
    wait_until(lambda: len(shard_chains(target)) == 2, "the shards are archived")
    wait_until_archived(node)
    twin = start_cluster(SMALL, size=1).leader()
    twin.kill()
    take_snapshot(node, twin)

    def run_without_the_archive():
        twin.start()
        push(twin, "snapshot", 2)
        assert twin.stop() == 0

    if accepted == "before the original's write":
        run_without_the_archive()
    push(node, "original", 1)
    until = mark(node)
    wait_until_archived(node)
    assert node.stop() == 0
    (first,) = chains(target)
    if accepted == "after the original's end":
        run_without_the_archive()

    # The snapshot cannot compare the first shard until it has archived the second.
    twin.flags = node.flags
    shard = target / "log" / "shards" / "0001"
    (tmp_path / "shard").mkdir()
    hidden = Target(tmp_path / "shard")
    shard.replace(hidden.dir)
    shard.symlink_to(hidden.link)
    hidden.fail()
    twin.start()
    push(twin, "snapshot", 2)

    def has_archived():
        return any(b"snapshot" in chunk for chunk in contents(target, "log/shards/0002/*/*.log").values())

    wait_until(lambda: has_archived() or len(chains(target)) == 2, "the snapshot archives its write")
    hidden.repair()
    wait_until(lambda: len(shard_chains(target)) == 4, "a new history begins")
    assert twin.stop() == 0
    for time in ("latest", until):
        with restored(target, "--until", time, "--history", first[:32]) as copy:
            assert [writes_of(copy, db) for db in (1, 2)] == [["common", "original"], ["common"]], time
    assert writes_in(target, *LATEST, db=2) == ["common", "snapshot"]

    # So it is before either one has noticed the other.
    shutil.rmtree(target / "log" / "forks")
    history = ("--history", first[:32])
    notices = restore(target, tmp_path / "restored", *LATEST, *history).stderr
    advice = re.search(r"`--until (\S+)` has those of one", notices)
    for time in (advice[1] if advice else "latest", until):
        assert writes_in(target, "--until", time, *history, db=2) == ["common"], time


def test_an_invalid_history_is_explained(target, tmp_path):
    result = restore(target, tmp_path / "restored", "--history", "nope")
    assert (result.returncode, "32 hexadecimal digits; `larder check" in result.stderr) == (2, True), result


def record_as_moved(node):
    """Makes BACKUPS of a stopped node what release 0.2.0 wrote after a move. Returns the identity of the directory."""
    server, identity, *_ = (node.dir / "BACKUPS").read_text().splitlines()
    (node.dir / "BACKUPS").write_text(f"{server}\n{identity}\ncopy\n")
    return identity


@pytest.mark.long
@pytest.mark.parametrize("is_one_moved_again", [False, True])
@pytest.mark.elections
def test_an_upgrade_continues_the_history_of_members_that_were_all_moved(start_cluster, target, is_one_moved_again):
    cluster = start_cluster(FLAGS, target, size=2)
    wait_for_base(cluster.leader())
    first = chains(target)
    for node in cluster.nodes:
        assert node.stop() == 0
        record_as_moved(node)
    if is_one_moved_again:
        replace_directory(cluster.nodes[0], cluster.nodes[0].dir)
    cluster.heal()
    cluster.wait_until_serving()
    cluster.make_leader(cluster.nodes[0])
    push(cluster.nodes[0], "upgraded")
    wait_until_archived(cluster.nodes[0])
    assert chains(target) == first
    assert writes_in(target, *LATEST) == ["upgraded"]


@pytest.mark.long
@pytest.mark.elections
def test_the_backups_of_a_member_that_was_moved_before_the_upgrade_expire(start_cluster, target, tmp_path):
    cluster = start_cluster(SMALL, *EVERY_SECOND, "--backup-keep 1 --backup-dir", target, size=2)
    leader, moved = cluster.leader(), cluster.follower()
    member = cluster.member_id(moved)
    take_backup(moved, tmp_path / "old")
    assert moved.stop() == 0
    (backup,) = backups_in(tmp_path / "old")
    # Release 0.2.0 writes the second file, but not the first.
    (backup / "BACKUP_KEEP").unlink()
    (backup / "BACKUP_COPY").write_text(f"member {member}\n{record_as_moved(moved)}\n")
    moved.start()
    cluster.wait_until_serving()
    cluster.make_leader(leader)
    backup = backup.rename(target / "2020-01-01T00-00-00Z")
    wait_until(lambda: not backup.exists(), "the marked backup expires")


@pytest.mark.long
def test_snapshots_of_a_cluster_with_the_same_terms_and_indexes_are_not_mixed(start_cluster, target, tmp_path):
    node = start_cluster(FLAGS, target, size=1).leader()
    wait_for_base(node)
    push(node, "common")
    assert node.stop() == 0
    flags, node.flags = node.flags, SMALL.split()
    # Both have the same number of entries in the same term before either one archives.
    shutil.copytree(node.dir, tmp_path / "snapshot")
    for name in ("original", "twin"):
        replace_directory(node, tmp_path / "snapshot", "snapshot")
        node.start()
        push(node, f"{name} 0")
        node.call("WAITAOF", 1, 0, 0)
        node.kill()
        shutil.copytree(node.dir, tmp_path / name)
    node.flags = flags
    for name in ("original", "twin"):
        replace_directory(node, tmp_path / name, "snapshot")
        node.start()
        wait_until_archived(node)
        if name == "twin":
            push(node, "twin 1")
        assert node.stop() == 0
    assert writes_in(target, *LATEST) == SEPARATE[1]


def run_as_snapshot(node, target, work):
    """Runs a snapshot of the stopped `node` without an archive. It does its `work`, and writes a backup into `target`."""
    flags, node.flags = node.flags, SMALL.split()
    shutil.copytree(node.dir, node.home / "original")
    node.start()
    work()
    run_larder("backup", target, "--port", node.port, check=True)
    assert node.stop() == 0
    replace_directory(node, node.home / "original", "snapshot")
    node.flags = flags


@pytest.mark.long
@pytest.mark.parametrize("kind", ["directory", "bucket", "cluster", "shard", "spilled"])
def test_the_backup_of_a_snapshot_is_no_base_for_the_archive_of_the_original(
    start_server, start_cluster, target, tmp_path, kind
):
    target, env = start_bucket(start_server) if kind == "bucket" else (target, {})
    db = int(kind == "shard")
    if kind in ("directory", "bucket"):
        node = start_server(FLAGS, target, env=env)
    else:
        cluster = start_cluster(FLAGS, target, size=1)
        node = cluster.leader()
    if db:
        detach(cluster, db)
        wait_until(lambda: shard_chains(target), "the shard is archived")
    wait_for_base(node)
    push(node, "common", db)
    assert node.stop() == 0

    def work():
        push(node, "snapshot", db)
        if kind == "spilled":
            spill(node)

    run_as_snapshot(node, target, work)
    # A server that archives in a directory would notice that backup at its start.
    hidden = backups_in(target)[-1] if kind == "directory" else None
    if hidden:
        hidden.rename(tmp_path / "hidden")
    node.start()
    for turn in range(6):
        push(node, f"original {turn}", db)
    wait_for_base(node)
    until = mark(node)
    wait_until_archived(node)
    assert node.stop() == 0
    if hidden:
        (tmp_path / "hidden").rename(hidden)
    expected = ["common", *(f"original {turn}" for turn in range(6))]
    for time in ("latest", until):
        assert writes_in(target, "--until", time, db=db, env=env) == expected, time
    if kind in ("bucket", "spilled"):
        return

    *earlier, foreign = backups_in(target)
    assert f"{foreign} was not used" in restore(target, tmp_path / "restored", *LATEST).stderr
    for backup in earlier:
        shutil.rmtree(backup)
    for time in ("latest", until):
        result = restore(target, tmp_path / "restored", "--until", time)
        assert (result.returncode, f"{foreign} has other writes" in result.stderr) == (DATA_CORRUPT, True), result
    assert writes_in(foreign, db=db) == ["common", "snapshot"]


def spill(node):
    """Makes `node` fill several segments after its last write."""
    assert node.call("CONFIG", "SET", "compression", "none") == b"OK"
    for _ in range(2):
        # Few entries, so that the original overtakes them.
        node.call("EVAL", "for n = 1, 1000 do redis.call('RPUSH', 'list:' .. n, ARGV[1]) end", 0, VALUE[:5000])
    written = len(list(node.dir.glob("journal/*.seg")))
    assert node.call("CONFIG", "SET", "maxmemory", "1mb") == b"OK"
    wait_until(lambda: written + 6 <= len(list(node.dir.glob("journal/*.seg"))), "the lists are spilled")


def test_the_segments_of_a_snapshot_do_not_replace_those_of_the_archive(start_server, target):
    node = start_server(FLAGS, target)
    wait_for_base(node)
    push(node, "common")
    assert node.stop() == 0
    shutil.copytree(node.dir, node.home / "snapshot")
    node.start()
    push(node, "original")
    until = mark(node)
    wait_until_archived(node)
    assert node.stop() == 0
    replace_directory(node, node.home / "snapshot", "snapshot")
    run_as_snapshot(node, target, lambda: (write_keys(node, "long", 2), push(node, "snapshot")))
    assert writes_in(target, "--until", until) == ["common", "original"]


@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_the_backup_of_a_snapshot_is_not_the_latest_state_of_an_idle_original(
    start_server, start_cluster, target, tmp_path, is_cluster
):
    node = start_cluster(FLAGS, target, size=1).leader() if is_cluster else start_server(FLAGS, target)
    wait_for_base(node)
    push(node, "common")
    assert node.stop() == 0
    run_as_snapshot(node, target, lambda: [push(node, f"snapshot {turn}") for turn in range(6)])
    hidden = backups_in(target)[-1]
    hidden.rename(tmp_path / "hidden")
    node.start()
    wait_for_base(node)
    wait_until_archived(node)
    assert node.stop() == 0
    (tmp_path / "hidden").rename(hidden)
    assert writes_in(target, *LATEST) == ["common"]


@pytest.mark.long
def test_the_archive_of_a_shard_does_not_begin_with_the_backup_of_a_snapshot(start_cluster, target):
    cluster = start_cluster(FLAGS, target, size=1)
    node = cluster.leader()
    detach(cluster, 1)
    push(node, "common", 1)
    wait_until(lambda: shard_chains(target), "the shard is archived")
    assert node.stop() == 0
    earlier = backups_in(target)
    run_as_snapshot(node, target, lambda: push(node, "snapshot", 1))
    flags, node.flags = node.flags, SMALL.split()
    node.start()
    for turn in range(3):
        push(node, turn, 1)
    assert node.stop() == 0
    for lost in [*earlier, target / "log" / "shards"]:
        shutil.rmtree(lost)
    node.flags = flags
    node.start()
    wait_until(lambda: shard_chains(target), "the shard is archived again")
    wait_until_archived(node)
    assert node.stop() == 0
    assert writes_in(target, *LATEST, db=1) == ["0", "1", "2", "common"]


@pytest.mark.long
@pytest.mark.parametrize("is_bucket", [False, True])
def test_a_snapshot_of_a_single_node_has_its_own_archive(start_server, target, is_bucket):
    target, env = start_bucket(start_server) if is_bucket else (target, {})
    run_side_by_side(start_server(FLAGS, target, env=env), start_server(SMALL, env=env), "snapshot")
    found = [writes_in(target, *LATEST, "--history", name, env=env) for name in histories(target, env)]
    assert sorted(found) == SEPARATE


@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_manual_backup_of_a_copy_is_no_base_for_the_archive_of_the_original(
    start_server, start_cluster, target, tmp_path, is_cluster
):
    def start(*flags):
        return start_cluster(*flags, size=1).leader() if is_cluster else start_server(*flags)

    original, twin = start(FLAGS, target), start(SMALL)
    wait_for_base(original)
    assert (original.stop(), twin.stop()) == (0, 0)
    replace_directory(twin, original.dir)
    twin.start()
    push(twin, "twin")
    take_backup(twin, target)
    original.start()
    for turn in range(3):
        push(original, turn)
    wait_for_base(original)
    until = mark(original)
    assert original.stop() == 0
    assert writes_in(target, "--until", until) == ["0", "1", "2"]
    assert len(histories(target)) == 2
    result = restore(target, tmp_path / "restored", *LATEST, "--history", "abc")
    assert (result.returncode, "has no backup of the server" in result.stderr) == (2, True), result


@pytest.mark.long
@pytest.mark.elections
def test_a_moved_member_continues_the_archive_and_a_copied_cluster_keeps_its_own(start_cluster, target):
    cluster = start_cluster(FLAGS, target, size=2)
    wait_for_base(cluster.leader())

    def archive_on_each(name):
        for node in cluster.nodes:
            cluster.make_leader(node)
            push(node, f"{name} {node.number}")
            wait_until_archived(node)

    def move(nodes):
        for node in nodes:
            assert node.stop() == 0
            replace_directory(node, node.dir)
        for node in nodes:
            node.start()
        cluster.wait_until_serving()

    move(cluster.nodes[:1])
    archive_on_each("moved")
    assert len(chains(target)) == len(backups_in(target)) == 1
    (first,) = chains(target)
    move(cluster.nodes)
    archive_on_each("copied")
    cluster.nodes[0].restart()
    cluster.wait_until_serving()
    wait_until_archived(cluster.leader())
    assert len(chains(target)) == len(backups_in(target)) == 2
    assert writes_in(target, *LATEST, "--history", first[:32]) == ["moved 1", "moved 2"]
    assert writes_in(target, *LATEST) == ["copied 1", "copied 2", "moved 1", "moved 2"]


@pytest.mark.long
def test_a_restored_cluster_has_its_own_archive(start_cluster, target):
    original, twin = start_cluster(FLAGS, target, size=1).leader(), start_cluster(SMALL, size=1).leader()
    wait_for_base(original)
    push(original, "common")
    wait_until_archived(original)
    assert twin.stop() == 0
    assert restore(target, twin.dir, *LATEST).returncode == 0
    twin.flags = original.flags
    twin.start()
    for name, server in [("original", original), ("twin", twin)]:
        push(server, f"{name} 0")
        push(server, f"{name} 1")
        wait_until_archived(server)
    assert (twin.stop(), original.stop()) == (0, 0)
    assert sorted(writes_in(target, *LATEST, "--history", name) for name in histories(target)) == SEPARATE
