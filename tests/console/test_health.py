"""Each finding appears on the console's first screen within 15 seconds, and disappears when its cause does."""

import contextlib
import datetime
import re
import resource
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.harness import Background, Cluster, Server, wait_until
from tests.harness.catalog import change
from tests.harness.certificates import EXPIRED, VALID, Authority
from tests.harness.clock import Clock
from tests.harness.console import Console
from tests.harness.health import CRITICAL, QUIET_DISK, WARNING, add_dead_job, counts, doctor, findings, report
from tests.harness.placement import upload, wait_for_copies
from tests.harness.ports import free_port
from tests.harness.shards import detach, node_of, shards_of, wait_until_settled

pytestmark = [pytest.mark.long, pytest.mark.elections]

SECONDS_MAX = 15
PASSWORD = "open-sesame"
DETACHED = 3
# So many that every node has some.
BLOB_COUNT = 32


def finding(page: Page, code: str):
    return page.get_by_role("list", name="Findings").locator(f"[data-code={code}]")


@contextlib.contextmanager
def causing(page: Page, texts: dict[str, str]) -> Iterator[None]:
    """The block causes findings. Each code must appear in time, with a text that matches its pattern."""
    for code in texts:
        expect(finding(page, code)).to_have_count(0)
    yield
    deadline = time.monotonic() + SECONDS_MAX
    for code, text in texts.items():
        milliseconds = max(1, 1000 * (deadline - time.monotonic()))
        expect(finding(page, code).filter(has_text=re.compile(text)).first).to_be_visible(timeout=milliseconds)


def expect_healthy(page: Page) -> None:
    # First, because its failure shows the findings.
    expect(page.locator(".finding:not([data-code=slow-commands])")).to_have_text([])
    expect(page.get_by_role("heading", level=1)).to_have_text("No problems detected.")


@contextlib.contextmanager
def replaced_by_files(*directories: Path) -> Iterator[None]:
    """Makes directories unusable, even for root."""
    for directory in directories:

        def replace(directory: Path = directory) -> bool:
            # The server may create the directory again in between.
            directory.rename(
                directory.with_suffix(f".{time.monotonic_ns()}" if aside(directory).exists() else ".aside")
            )
            directory.write_text("")
            return True

        wait_until(replace, ignore=IsADirectoryError)
    yield
    for directory in directories:
        directory.unlink()
        wait_until(lambda directory=directory: aside(directory).rename(directory), ignore=OSError)


def aside(directory: Path) -> Path:
    return directory.with_suffix(".aside")


@contextlib.contextmanager
def full_disk(server: Server) -> Iterator[None]:
    """Limits the size of files, which makes writes fail as on a full disk."""
    before = resource.prlimit(server.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (1, before[1]))
    try:
        yield
    finally:
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, before)


def configure(server: Server, *settings: object) -> None:
    change(server, "CONFIG", "SET", *settings)


def test_findings_of_a_single_node(start_server, browser, tmp_path):
    authority = Authority(tmp_path / "ca", "ca")
    soon = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=3)).strftime("%Y%m%d%H%M%SZ")
    certificate, key = authority.sign("valid")
    archive, backups = tmp_path / "archive", tmp_path / "backups"
    server = start_server(
        *(QUIET_DISK, "--partitions 4 --tls-auth-clients no --tls-port", free_port()),
        *("--tls-cert-file", certificate, "--tls-key-file", key, "--archive-interval 1 --archive", archive),
        *("--backup-schedule '* * * * * *' --backup-dir", backups),
        http=True,
        admin=True,
        start=False,
    )
    clock = Clock(server)
    server.start()

    def use_certificate(name: str, validity: tuple[str, str]) -> None:
        certificate, key = authority.sign(name, validity)
        configure(server, "tls-cert-file", str(certificate), "tls-key-file", str(key))

    wait_until(lambda: server.info()["backup_last_time"] != "0" and archive.exists(), "there is a backup")
    with contextlib.closing(Console(server, browser)) as console, console.page() as page:
        expect_healthy(page)
        warnings = {
            "disk-low": r"nearly full: [\d.]+ .B of [\d.]+ .B are free.*Free disk space",
            "archive-failing": f"cannot be archived.*{archive}",
            "backup-failing": f"backup failed.*{backups}",
            "backup-old": r"The newest backup is \d+ seconds old",
            "clock-skew": "is (29|30) seconds ahead of the server time",
            "certificate-expiring": "tls-cert-file expires in 3 days",
            "queue-stuck": "The queue idle is stuck with 1 waiting job",
            "jobs-dead": r"The queue mail \(database 5\) has 1 dead job",
            "queue-paused": "The queue held is paused",
        }
        with contextlib.ExitStack() as faults:
            with causing(page, warnings):
                faults.enter_context(replaced_by_files(archive, backups))
                configure(server, "health-disk-free", "100%", "health-backup-age", 3, "health-queue-wait", 2)
                clock.shift(30)
                use_certificate("soon", (VALID[0], soon))
                add_dead_job(server, "mail", db=5)
                for command in (("ADDJOB", "idle", "x", 0), ("ADDJOB", "held", "x", 0), ("PAUSE", "held", "out")):
                    change(server, *command)
            expect(page.get_by_role("heading", level=1)).to_have_text("Eight things need attention.")
            assert {code for code, count in counts(server).items() if count} == set(warnings)

            console.show(page, "health")
            expect(page.get_by_role("table", name="Thresholds")).to_contain_text("Less than 100% of the disk is free")
            finding(page, "jobs-dead").get_by_role("link", name="View jobs").click()
            expect(page.get_by_role("heading", name="mail")).to_be_visible()
            assert page.evaluate("sessionStorage['larder-db']") == "5"
            console.show(page, "")
        configure(server, "health-disk-free", 0)
        clock.shift(0)
        use_certificate("renewed", VALID)
        change(server, "FLUSHALL")
        expect_healthy(page)
        configure(server, "health-backup-age", 0)

        others = {
            "certificate-expired": r"expired \d+ days ago",
            "memory-full": "commands that need more are refused",
            "connections-high": "of 200 are in use",
            "checkpoint-failing": "The last checkpoint failed",
            "clients-paused": "CLIENT UNPAUSE",
        }
        with contextlib.ExitStack() as faults:
            with causing(page, others):
                use_certificate("expired", EXPIRED)
                faults.enter_context(replaced_by_files(server.dir / "checkpoints"))
                change(server, "SET", "key", "value")
                change(server, "BGSAVE")
                configure(server, "maxmemory-policy", "noeviction", "maxmemory", 1, "maxclients", 200)
                for _ in range(181):
                    faults.enter_context(server.connect())
                change(server, "CLIENT", "PAUSE", 60_000, "WRITE")
            change(server, "CLIENT", "UNPAUSE")
            console.show(page, "keys")
            expect(page.get_by_role("alert").filter(has_text="The memory is full")).to_be_visible()
            console.show(page, "")
        with causing(page, {"memory-limit": "values spill to disk"}):
            configure(server, "maxmemory-policy", "spill")
        configure(server, "maxmemory", 0)
        use_certificate("last", VALID)
        expect_healthy(page)

        server.kill()
        expect(page.get_by_role("heading", level=1)).to_have_text("The health of the server is unknown.")
        server.start()
        expect_healthy(page)


def test_the_console_loads_during_a_long_script(start_server, browser):
    server = start_server(QUIET_DISK, "--busy-reply-threshold 100", http=True)
    with contextlib.closing(Console(server, browser)) as console:
        script = Background(server.call, "EVAL", "while true do end", 0)
        wait_until(lambda: str(server.call("GET", "key")).startswith("BUSY"), "the script blocks other commands")
        with console.page() as page:
            expect(finding(page, "script-busy")).to_contain_text("SCRIPT KILL", timeout=SECONDS_MAX * 1000)
            assert server.call("SCRIPT", "KILL") == b"OK"
            script.result()
            expect_healthy(page)


def test_the_overview_shows_the_uses_of_memory(start_server, browser):
    server = start_server(QUIET_DISK, "--maxmemory-clients 2mb", http=True)
    assert str(server.call("SET", "key", bytes(3 << 20))).startswith("OOM")
    with contextlib.closing(Console(server, browser)) as console, console.page() as page:
        cells = page.get_by_role("row", name="Requests and replies").get_by_role("cell")
        expect(cells).to_have_text([re.compile("B"), re.compile(r"^2.*M"), "1"])


def test_a_follower_shows_the_backups_and_keys_of_the_cluster(start_cluster, browser, tmp_path):
    cluster = start_cluster(QUIET_DISK, "--partitions 4 --archive-interval 1 --archive", tmp_path / "archive", size=2)
    cluster.write("key")
    follower = cluster.follower()
    with contextlib.closing(Console(follower, browser)) as console, console.page() as page:
        expect(page.get_by_text("The whole cluster has 1 key.")).to_be_visible()
        expect(page.get_by_role("heading", name=f"This node (node {cluster.member_id(follower)})")).to_be_visible()
        expect(page.get_by_text(re.compile(r"Last backup: \S+Z .* Recoverable from \S+Z to \S+Z"))).to_be_visible()


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[Cluster]:
    """Three voters and a storage member, with a second shard and some blob files."""
    with Cluster(
        QUIET_DISK, "--partitions 4 --health-member-lag 2", size=4, password=PASSWORD, elections=True
    ) as cluster:
        cluster.wait_for_voters()
        detach(cluster, DETACHED)
        upload(cluster.leader(), [f"blob-{number}" for number in range(BLOB_COUNT)])
        wait_for_copies(cluster, BLOB_COUNT)
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Iterator[Cluster]:
    wait_until_settled(shared_cluster)
    yield shared_cluster
    shared_cluster.heal()


@contextlib.contextmanager
def logged_in(node: Server, browser) -> Iterator[tuple[Console, Page]]:
    """Opens the first screen in a new browser context, which has no cached file and no login."""
    with contextlib.closing(Console(node, browser)) as console, console.page(locale="en") as page:
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_text("Logged in as default")).to_be_visible()
        yield console, page


def test_a_lagging_member_and_a_dead_member(cluster, browser):
    voters = cluster.wait_for_voters()
    (storage,) = set(cluster.nodes) - voters
    victim = cluster.follower()
    member = cluster.member_id(victim)
    with logged_in(storage, browser) as (_, page):
        expect_healthy(page)
        full = {"disk-full": f"The disk of node {member} is full", "member-lagging": f"Node {member} is .* behind"}
        with contextlib.ExitStack() as faults:
            with causing(page, full):
                faults.enter_context(full_disk(victim))
                cluster.write("key")
            effects = finding(page, "disk-full").get_by_role("list", name="Likely effects")
            expect(effects).to_contain_text(f"Node {member} runs, but does not advance", timeout=SECONDS_MAX * 1000)
            assert (counts(victim)["disk-full"], counts(storage)["disk-full"]) == (1, 0), (
                "only its own metric counts it"
            )
        expect_healthy(page)

        lost = {
            "member-down": f"Node {member} is .*the cluster loses its quorum.*{victim.port}",
            "blobs-under-replicated": r"\d+ blob files? ha\w+ too few copies",
        }
        with causing(page, lost):
            victim.kill()
        for node in cluster.running():
            wait_until(lambda node=node: set(lost) <= set(findings(node)), "every node has the findings")
        wait_until(lambda: doctor(storage).returncode == WARNING, "every shard has a leader")
        victim.start()
        expect_healthy(page)


def test_every_node_shows_its_own_view_without_a_quorum(cluster, browser):
    voters = cluster.wait_for_voters()
    (storage,) = set(cluster.nodes) - voters
    survivor = cluster.follower()
    cluster.write("kept")
    with logged_in(survivor, browser) as (console, page), contextlib.closing(survivor.http()) as forwarded:
        # From now on, the leader serves this connection and some of the browser's.
        assert forwarded.request("GET", "/v1/kv/kept").status == 200
        console.show(page, "queues")
        console.show(page, "")
        expect_healthy(page)
        with causing(page, {"no-quorum": "reaches 1 of 3 voting nodes", "member-down": "Node"}):
            for node in voters - {survivor}:
                node.pause()
        with contextlib.suppress(ConnectionError):
            assert forwarded.request("GET", "/console/style.css").status == 200
        assert doctor(survivor).returncode == CRITICAL and counts(survivor)["no-quorum"] == 1

        with logged_in(storage, browser) as (other_console, other):
            expect(finding(other, "no-quorum")).to_be_visible()
            expect(other.get_by_role("region", name="Memory", exact=True)).to_contain_text(re.compile(r"\d"))
            other_console.show(other, "nodes")
            expect(other.get_by_text(f"This is the view of node {report(storage)['member']}")).to_be_visible()
            for node in cluster.nodes:
                state = "Suspect|Unreachable" if node.is_paused else "Alive"
                expect(other.get_by_role("row", name=f"{node.host}:{node.port}")).to_contain_text(re.compile(state))
            other_console.show(other, "keys")
            expect(other.get_by_text("This page has no data, because this node cannot reach a leader.")).to_be_visible()

            cluster.heal()
            expect(other.get_by_role("link", name="kept")).to_be_visible()
            expect_healthy(page)


def test_an_open_page_says_that_its_data_is_old(cluster, browser):
    voters, leader = cluster.wait_for_voters(), cluster.leader()
    with logged_in(leader, browser) as (console, page):
        console.show(page, "queues")
        for node in voters - {leader}:
            node.pause()
        banner = page.get_by_role("alert").filter(has_text="The data on this page is not current.")
        expect(banner).to_be_visible(timeout=SECONDS_MAX * 1000)
        cluster.heal()
        expect(banner).to_be_hidden()


def test_unavailable_blobs_and_a_shard_without_a_quorum(cluster, browser):
    change(cluster.leader(), "CLUSTER", "BLOBCOPIES", 2)
    files = wait_for_copies(cluster, BLOB_COUNT, copies=2)
    (storage,) = set(cluster.nodes) - cluster.wait_for_voters()
    # Shard 0 keeps its quorum without these two, so its leader can count the files.
    lost = next(nodes for nodes in files.values() if storage in nodes)
    survivor = next(node for node in cluster.nodes if node not in lost)
    cluster.make_leader(survivor)
    (shard,) = shards_of(survivor, DETACHED)
    replicas = {node_of(cluster, replica["member"]) for replica in shard["replicas"]}
    with logged_in(survivor, browser) as (_, page):
        expect_healthy(page)
        with causing(page, {"blobs-unavailable": "no reachable copy"}):
            for node in lost:
                node.pause()
        for node in replicas - {survivor}:
            node.pause()
        leaderless = finding(page, "shard-no-quorum")
        expect(leaderless).to_contain_text(f"Shard {shard['shard']} has no leader", timeout=SECONDS_MAX * 1000)
        cluster.heal()
        expect_healthy(page)
