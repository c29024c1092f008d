"""The health report: `larder doctor`, GET /v1/health, the metrics and the alert rules.

`console/test_health.py` causes each finding.
"""

import contextlib
import json
import re

import pytest

from tests.harness import ROOT, Background, run_larder, wait_until
from tests.harness.certificates import EXPIRED, Authority
from tests.harness.features import start_pending_cluster, upgrade
from tests.harness.health import (
    CRITICAL,
    QUIET_DISK,
    WARNING,
    add_dead_job,
    counts,
    doctor,
    findings,
    report,
    wait_for_finding,
)
from tests.harness.ports import free_port


@pytest.mark.long
def test_doctor_route_and_metrics_agree(start_server):
    server = start_server(QUIET_DISK, http=True, admin=True, password="secret")
    healthy = doctor(server)
    assert (healthy.returncode, healthy.stdout) == (0, "No problems detected.\n")
    assert report(server) == {"status": "ok", "member": None, "findings": [], "members": None}
    assert set(counts(server).values()) == {0}

    assert server.call("CLIENT", "PAUSE", 60_000, "WRITE") == b"OK"
    noticed = doctor(server)
    assert noticed.returncode == 0 and noticed.stdout.startswith("NOTICE clients-paused: The clients are paused.")
    assert server.call("CLIENT", "UNPAUSE") == b"OK"

    add_dead_job(server, b"mail\xff\x1b[2J", db=2)
    finding = wait_for_finding(server, "jobs-dead", severity="warning")
    assert finding["queues"] == [{"db": 2, "name": {"base64": "bWFpbP8bWzJK"}}]
    warned = doctor(server)
    assert warned.returncode == WARNING
    assert warned.stdout.splitlines() == [
        "WARNING jobs-dead: The queue mail\ufffd\ufffd[2J (database 2) has 1 dead job.",
        f"  {finding['advice']}",
        "",
        "Status: warning.",
    ]
    as_json = doctor(server, "--json")
    assert (as_json.returncode, json.loads(as_json.stdout)) == (WARNING, report(server))
    assert {code: count for code, count in counts(server).items() if count} == {"jobs-dead": 1}

    assert server.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1) == b"OK"
    wait_for_finding(server, "memory-full")
    assert doctor(server).returncode == CRITICAL
    assert list(findings(server)) == ["memory-full", "jobs-dead"], "the most severe comes first"

    assert server.call("CONFIG", "SET", "maxmemory", 0) == b"OK"
    server.restart()
    wait_for_finding(server, "jobs-dead")
    assert server.call("FLUSHALL") == b"OK"
    wait_until(lambda: doctor(server).returncode == 0, "the findings clear")

    refused = run_larder("doctor", "--port", server.port, "--pass", "wrong")
    assert (refused.returncode, refused.stdout) == (1, "") and "refused the password" in refused.stderr
    server.stop()
    assert doctor(server, "--json").returncode == 1


def test_doctor_connects_with_tls_and_reads_the_whole_chain(start_server, tmp_path):
    authority, port = Authority(tmp_path / "ca", "ca"), free_port()
    (certificate, key), (expired, _) = authority.sign("node"), authority.sign("old", EXPIRED)
    files = ("--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority.certificate)
    server = start_server(QUIET_DISK, "--tls-port", port, *files, http=True)
    flags = ("doctor", "--port", port, "--cacert", authority.certificate, "--cert", certificate, "--key", key)
    assert run_larder(*flags).returncode == 0

    assert server.call("CONFIG", "SET", "health-certificate-days", 31) == b"OK"
    assert "The certificate in `tls-ca-cert-file` expires in 30 days." in run_larder(*flags).stdout

    assert server.call("CONFIG", "SET", "health-certificate-days", 14) == b"OK"
    bundle, chain = tmp_path / "bundle.crt", tmp_path / "chain.crt"
    bundle.write_bytes(expired.read_bytes() + authority.certificate.read_bytes())
    assert server.call("CONFIG", "SET", "tls-ca-cert-file", str(bundle)) == b"OK"
    assert not findings(server), "an old CA beside its successor is harmless"
    chain.write_bytes(certificate.read_bytes() + expired.read_bytes())
    assert server.call("CONFIG", "SET", "tls-cert-file", str(chain)) == b"OK"
    assert list(findings(server)) == ["certificate-expired"]


def test_a_restricted_user_sees_no_foreign_queues_and_no_paths(start_server, tmp_path):
    archive = tmp_path / "hidden-place"
    archive.write_text("not a directory")
    server = start_server(QUIET_DISK, "--archive-interval 1 --archive", archive / "archive", http=True)
    for queue, db in (("own:a", 0), ("own:b", 1), ("secret", 0), ("own:" + "x" * 2000, 0)):
        add_dead_job(server, queue, db)
    wait_until(lambda: findings(server)["jobs-dead"]["summary"].startswith("4 queues"), ignore=KeyError)
    assert "hidden-place" in wait_for_finding(server, "archive-failing")["detail"]

    def seen_with(*rules: str) -> dict:
        assert server.call("ACL", "SETUSER", "limited", "reset", "on", ">pw", *rules) == b"OK"
        found = findings(server, Authorization="Bearer limited:pw")
        assert "secret" not in json.dumps(found) and "hidden-place" not in json.dumps(found)
        assert "archive-failing" in found
        return found

    assert seen_with("~own:*", "+@all", "-@dangerous")["jobs-dead"]["summary"] == (
        "2 queues have 2 dead jobs: own:a, own:b (database 1)."
    )
    assert seen_with("~*", "db=1", "+@all", "-@dangerous")["jobs-dead"]["queues"] == [{"db": 1, "name": "own:b"}]
    assert "jobs-dead" not in seen_with("~*", "+health")
    assert "jobs-dead" not in seen_with("%W~*", "+health", "+qscan")
    assert server.call("ACL", "SETUSER", "limited", "-health") == b"OK"
    assert server.http().request("GET", "/v1/health", authorization="Bearer limited:pw").status == 403
    assert doctor(server, "--user", "limited", "--pass", "pw").returncode == 1


@pytest.mark.long
def test_only_queues_without_progress_are_stuck(start_server):
    server = start_server(QUIET_DISK, "--health-queue-wait 3", http=True, admin=True)
    idle = [f"idle-{number}" for number in range(1100)]
    with server.connect() as client:
        client.pipeline([("ADDJOB", "busy", "body", 0)] * 5000 + [("ADDJOB", "slow", "body", 0)] * 2)
        client.pipeline([("GETJOB", "FROM", "slow"), ("ADDJOB", "later", "body", 0, "DELAY", 600)])
        client.pipeline([("ADDJOB", name, "body", 0) for name in idle])

        def summary() -> str:
            client.call("ACKJOB", client.call("GETJOB", "FROM", "busy")[0][1])
            return findings(server).get("queue-stuck", {}).get("summary", "")

        wait_until(lambda: summary().startswith("At least 1000 queues are stuck"), "the idle queues are stuck")
        assert counts(server)["queue-stuck"] == 1000 and len(findings(server)["queue-stuck"]["queues"]) == 20
        client.call("DEL", *idle[1:])
        wait_until(lambda: summary() == "The queue idle-0 is stuck with 1 waiting job.", "only one queue is stuck")


def test_doctor_works_during_a_long_script(start_server):
    server = start_server(QUIET_DISK, "--busy-reply-threshold 100", http=True)
    add_dead_job(server, "mail")
    wait_for_finding(server, "jobs-dead")
    script = Background(server.call, "EVAL", "while true do end", 0)
    wait_until(lambda: str(server.call("GET", "key")).startswith("BUSY"), "the script blocks other commands")
    assert doctor(server).returncode == CRITICAL and list(findings(server)) == ["script-busy", "jobs-dead"]
    assert server.call("SCRIPT", "KILL") == b"OK"
    script.result()
    wait_until(lambda: doctor(server).returncode == WARNING, "the finding clears")


def test_every_finding_has_an_alert_rule_and_is_documented(start_server):
    codes = set(counts(start_server(admin=True)))
    manual = (ROOT / "docs/health.md").read_text()
    documented = dict(re.findall(r"^\| `([a-z-]+)` \| (critical|warning|notice) \|", manual, re.MULTILINE))
    assert set(documented) == codes
    rules = (ROOT / "contrib/alerts.yml").read_text()
    assert set(re.findall(r"finding: (.*)", rules)) == {code for code in codes if documented[code] != "notice"}
    assert set(re.findall(r'code="(.*?)"', rules)) <= codes


@pytest.mark.long
def test_a_cluster_is_not_called_healthy_before_its_upgrade(start_cluster):
    cluster = start_pending_cluster(start_cluster, 2)
    for node in cluster.nodes:
        assert "not upgraded" in wait_for_finding(node, "health-incomplete")["summary"]
    upgrade(cluster.leader())
    wait_until(lambda: all("health-incomplete" not in findings(node) for node in cluster.nodes), "the finding clears")

    # The leader needs a moment to notice that it has lost its quorum. It must not wait for one meanwhile.
    cluster.wait_for_voters(2)
    leader = cluster.leader()
    with contextlib.closing(leader.http()) as client:
        cluster.follower().kill()

        def has_noticed() -> bool:
            assert client.request("GET", "/console/style.css").status == 200
            return "no-quorum" in findings(leader)

        wait_until(has_noticed, "the leader has stepped down")
