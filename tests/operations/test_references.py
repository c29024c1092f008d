"""The reference pages match the server. With `UPDATE_GOLDEN=1`, the tests rewrite the generated ones."""

import os
import re
import subprocess
from typing import NamedTuple

import pytest

from tests.harness import ROOT, Cluster, Http, Server, StartCluster, StartServer, run_larder, wait_until

REGENERATE = "UPDATE_GOLDEN=1 LARDER_BIN=target/debug/larder target/venv/bin/python -m pytest tests/operations/test_references.py"
GENERATED = f"<!-- A test writes the rest of this page. To regenerate it:\n     {REGENERATE} -->\n"
ROW = re.compile(r'(?:by\(\s*"(\w+)",\s*)?(counter|gauge|histogram)\(\s*Metric::\w+,\s*"(\w+)",\s*"([^"]+)"')
# A metric belongs to the first group whose pattern matches the start of its name.
GROUPS = {
    "Backups": "archive|backup|standby",
    "Blobs": "blob",
    "Cluster": "cluster",
    "Commands and connections": "command|connections|network",
    "Journal": "journal|checkpoint|merged|scrubbed|damage",
    "Keys and memory": "key|memory",
    "Queues": "queue",
    "Quotas": "quota",
    "Shards": "shard",
    "Other metrics": "",
}


class Metric(NamedTuple):
    label: str
    kind: str
    name: str
    help: str


def check_generated(page: str, text: str) -> None:
    """Compares the generated part of a page with `text`."""
    path = ROOT / page
    expected = path.read_text().partition("<!-- A test writes")[0] + GENERATED + text
    if os.environ.get("UPDATE_GOLDEN"):
        path.write_text(expected)
    assert path.read_text() == expected, f"{page} is stale: run {REGENERATE}"


def all_metrics() -> list[Metric]:
    """Reads the server's table, because no single server exposes every metric."""
    source = (ROOT / "crates/ops/src/metrics.rs").read_text()
    table = source.partition("pub static FAMILIES")[2].partition("\n];")[0]
    metrics = [Metric(*row) for row in ROW.findall(table)]
    assert len(metrics) == table.count("Metric::") > 0, "a row has a form that ROW does not match"
    return metrics


def scrape(server: Server) -> str:
    return Http(server.admin_port).request("GET", "/metrics").body.decode()


def assert_documented(server: Server) -> None:
    text, metrics = scrape(server), {metric.name: metric for metric in all_metrics()}
    exposed = re.findall(r"# HELP larder_(\w+) (.*)\n# TYPE \w+ (\w+)\n\w+(?:\{(?!le=)(\w+)=)?", text)
    assert len(exposed) == text.count("# TYPE") > 0
    for name, help_text, kind, label in exposed:
        assert Metric(label, kind, name, help_text) == metrics[name]


def test_the_page_of_metrics(start_server: StartServer):
    assert_documented(start_server(admin=True))
    rows: dict[str, str] = dict.fromkeys(GROUPS, "")
    for label, kind, name, help_text in all_metrics():
        group = next(group for group, start in GROUPS.items() if re.match(start, name))
        suffix = ("_total" if kind == "counter" else "") + (f"{{{label}}}" if label else "")
        rows[group] += f"| `larder_{name}{suffix}` | {kind} | {help_text} |\n"
    head = "| metric | type | meaning |\n|---|---|---|\n"
    check_generated("docs/metrics.md", "".join(f"\n## {group}\n\n{head}{text}" for group, text in rows.items()))


def lags(cluster: Cluster) -> dict[int, float]:
    found = re.findall(r'larder_cluster_member_lag_seconds\{member="(\d+)"\} (\S+)', scrape(cluster.leader()))
    return {int(member): float(seconds) for member, seconds in found}


@pytest.mark.long
@pytest.mark.elections
def test_the_leader_reports_the_replication_lag(start_cluster: StartCluster):
    cluster = start_cluster(admin=True)
    cluster.wait_for_voters()
    wait_until(lambda: list(lags(cluster).values()) == [0, 0, 0], "no member lags")
    assert_documented(cluster.leader())
    victim = cluster.follower()
    member = cluster.member_id(victim)
    victim.kill()
    cluster.write("key")
    wait_until(lambda: {lagging for lagging, seconds in lags(cluster).items() if seconds} == {member}, "it lags")
    victim.start()
    wait_until(lambda: list(lags(cluster).values()) == [0, 0, 0], "it has caught up")


def help_of(*words: str) -> str:
    """The help is wrapped to the terminal, so the width is fixed here."""
    ran = run_larder(*words, env={"COLUMNS": "120"}, stdin=subprocess.DEVNULL)
    assert ran.returncode == 0, ran
    return "".join(f"{line.rstrip()}\n" for line in ran.stdout.splitlines())


def sections(*words: str) -> str:
    """The help of a command and of all its subcommands."""
    text = help_of(*words, "--help")
    listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    names = [name for name in re.findall(r"(?m)^  (\S+)", listed) if name != "help"]
    heading = f"{'#' * max(2, len(words) + 1)} {' '.join(['larder', *words])}"
    return f"\n{heading}\n\n```text\n{text}```\n" + "".join(sections(*words, name) for name in names)


@pytest.mark.long
def test_the_page_of_the_command_line():
    check_generated("docs/command-line.md", sections())


@pytest.mark.parametrize("command", [[], ["serve"], ["config"], ["redis-server"]], ids=" ".join)
def test_help_is_short_and_help_all_has_every_setting(command: list[str]):
    settings = re.findall(r"(?m)^#([a-z0-9-]+) = ", run_larder("config", "--sample").stdout)
    short, full = help_of(*command, "--help"), help_of(*command, "--help-all")
    assert len(re.findall(r"(?m)^ +--", short)) <= 20
    assert "--help-all" in short
    assert len(settings) > 100
    assert [name for name in settings if not re.search(rf"--{name}[ \[]", full)] == []


def test_the_version_is_the_newest_of_the_changelog():
    newest = re.findall(r"(?m)^## (\S+)", (ROOT / "CHANGELOG.md").read_text())[0]
    assert re.fullmatch(rf"larder {re.escape(newest)}(\+[0-9a-f]{{7,}})?\n", run_larder("version").stdout)


def test_the_page_of_errors_has_every_code():
    """Finds the codes in the calls that make error replies. `TESTFAILED` comes only from a self-test."""
    sources = "".join(path.read_text() for path in (ROOT / "crates").glob("*/src/**/*.rs"))
    codes = set(re.findall(r'(?:Error::text|refuse!)\(\s*"([A-Z]{3,}) ', sources)) - {"TESTFAILED"}
    assert len(codes) > 30
    assert codes - set(re.findall(r"`([A-Z]+)\b", (ROOT / "docs/errors.md").read_text())) == set()


def test_no_error_with_an_unknown_outcome_is_listed_as_harmless():
    sections = (ROOT / "docs/errors.md").read_text().split("\n## ")
    for code in ("UNCERTAIN", "NOREPLICAS"):
        assert [text.partition("\n")[0] for text in sections if f"`{code}`" in text] == ["The write may have happened"]


def test_the_page_of_guarantees_names_tests_that_exist():
    named = re.findall(r"\[`(\w+)`\]\(\.\./([^)]+\.(?:py|rs))\)", (ROOT / "docs/guarantees.md").read_text())
    assert len(named) > 50
    assert [name for name, path in named if not re.search(rf"(def|fn) {name}\(", (ROOT / path).read_text())] == []


def test_the_instructions_install_this_version():
    version = re.findall(r"\d+\.\d+\.\d+", run_larder("version").stdout)[0]
    for name in ("docs/installation.md", "docs/upgrading.md", "packaging/kubernetes.yaml"):
        assert set(re.findall(r"larder[_:](\d+\.\d+\.\d+)", (ROOT / name).read_text())) == {version}, name


def test_the_page_on_upgrades_has_a_section_for_every_earlier_version():
    _, *earlier = dict.fromkeys(re.findall(r"(?m)^## (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text()))
    assert re.findall(r"(?m)^### From (\S+)$", (ROOT / "docs/upgrading.md").read_text())[0] == earlier[0]
    assert re.findall(r"(?m)^## From (\S+)$", (ROOT / "docs/earlier-releases.md").read_text()) == earlier[1:]


def test_the_page_of_formats_has_the_numbers_of_checkpoint_entries():
    source = (ROOT / "crates/keyspace/src/checkpoint.rs").read_text()
    forms = dict(re.findall(r"const FORM_(\w+): u8 = (\d+);", source))
    named = set(re.findall(r"\bform (\d+)", (ROOT / "docs/format.md").read_text()))
    assert forms["KEY_FILES"] in named and named <= set(forms.values())
