"""The alert rules in `contrib`. `test_health.py` checks that every finding has one."""

import re
import shutil
import time
from pathlib import Path

import pytest
import yaml

from tests.harness import ROOT, Http, wait_until
from tests.harness.programs import run_program

ALERTS = ROOT / "contrib/alerts.yml"

needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")


def assert_firing(home: Path, series: dict[str, str], alert: str, instances: set[str]) -> None:
    """Checks for which instances `alert` fires after 30 minutes. Each series has a value for each minute since 1970."""
    expected = [{"labels": f'{{instance="{instance}"}}', "value": 1} for instance in instances]
    query = f'count by (instance) (ALERTS{{alertname="{alert}",alertstate="firing"}})'
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "30m", "exp_samples": expected}],
    }
    (home / "test.yml").write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "tests": [test]}))
    run_program("promtool", "test", "rules", home / "test.yml")


def test_every_alert_has_a_severity_which_is_that_of_its_finding():
    manual = (ROOT / "docs/health.md").read_text()
    documented = dict(re.findall(r"(?m)^\| `([a-z-]+)` \| (critical|warning) \|", manual))
    (group,) = yaml.safe_load(ALERTS.read_text())["groups"]
    for rule in group["rules"]:
        finding = rule["annotations"].get("finding")
        allowed = [documented[finding]] if finding else ["critical", "warning"]
        assert rule.get("labels", {}).get("severity") in allowed, rule["alert"]


@needs_promtool
@pytest.mark.long
def test_an_old_archive_alerts_on_the_node_that_writes_it(tmp_path):
    times = {"current": "1+60x30", "off": "0x30", "single": "60x30", "leader": "60x30", "follower": "60x30"}
    series = {f'larder_archive_timestamp_seconds{{instance="{name}"}}': values for name, values in times.items()}
    series['larder_cluster_leads{instance="leader"}'] = "1x30"
    series['larder_cluster_leads{instance="follower"}'] = "0x30"
    assert_firing(tmp_path, series, "LarderArchiveOld", {"single", "leader"})


@pytest.mark.long
def test_the_archive_of_an_idle_server_does_not_age(start_server, start_cluster, tmp_path):
    single = start_server("--archive", tmp_path / "single", "--archive-interval", 1, admin=True)
    leader = start_cluster("--archive", tmp_path / "cluster", "--archive-interval", 1).leader()
    later = time.time() + 3

    def metrics(server) -> dict[str, float]:
        text = Http(server.admin_port).request("GET", "/metrics").body.decode()
        return {name: float(value) for name, value in re.findall(r"(?m)^larder_(\w+) (\S+)$", text)}

    wait_until(
        lambda: all(later < metrics(one)["archive_timestamp_seconds"] for one in (single, leader)), "it advances"
    )
    # The rule ignores a node for which this is 0.
    assert [metrics(one).get("cluster_leads") for one in (single, leader)] == [None, 1]


@needs_promtool
@pytest.mark.long
def test_a_certificate_alerts_in_its_last_three_days(tmp_path):
    days = {"expired": 0, "soon": 2, "later": 4}
    name = "larder_certificate_expiry_timestamp_seconds"
    series = {f'{name}{{instance="{instance}"}}': f"{count * 86400}x30" for instance, count in days.items()}
    assert_firing(tmp_path, series, "LarderCertificateExpiringSoon", {"soon"})


@needs_promtool
@pytest.mark.long
def test_a_standby_alerts_when_it_stays_far_behind(tmp_path):
    lags = {"current": "2x30", "stuck": "0+60x30", "caught-up": "900x20 2x9"}
    series = {f'larder_standby_lag_seconds{{instance="{name}"}}': values for name, values in lags.items()}
    assert_firing(tmp_path, series, "LarderStandbyFarBehind", {"stuck"})
