"""What the Helm chart renders. `test_containers.py` starts its pods."""

import re

import pytest
import yaml

from tests.harness import ROOT, run_larder
from tests.harness.kubernetes import CHART, NAMESPACE, helm_template, needs_helm, render
from tests.harness.programs import run_program

pytestmark = [pytest.mark.long, needs_helm]

PROMETHEUS = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
EVERYTHING = {
    "replicas": 5,
    "image": {"repository": "example.org/larder", "tag": "next", "pullSecrets": ["registry"]},
    "storage": {"size": "1Ti", "className": "fast"},
    "secret": {"name": "passwords", "settings": {"cluster-previous-secret": "previous"}},
    "backup": {"archive": "/backups", "secretName": "bucket"},
    "tls": {"secretName": "certificate", "plaintext": True},
    "zones": {"required": True},
    "networkPolicy": {"enabled": True, "monitoring": [PROMETHEUS]},
    "monitoring": {"podMonitor": True, "alerts": True, "labels": {"release": "prometheus"}},
    "service": {"type": "LoadBalancer", "annotations": {"a": "b"}},
    "podAnnotations": {"c": "d"},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "database", "operator": "Exists"}],
    "priorityClassName": "high",
    "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
}


def test_the_manifest_is_generated_from_the_chart():
    generated = run_program(ROOT / "packaging/helm/print-manifest").stdout
    advice = "run packaging/helm/print-manifest > packaging/kubernetes.yaml"
    assert (ROOT / "packaging/kubernetes.yaml").read_text() == generated, advice


def test_the_chart_passes_the_lints_and_has_the_version_of_the_program():
    run_program("helm", "lint", "--strict", CHART)
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == re.findall(r"\d+\.\d+\.\d+", run_larder("version").stdout)[0]


def test_the_examples_of_the_manual_render():
    manual = (ROOT / "docs/containers.md").read_text().partition("## Running a cluster on Kubernetes")[2]
    examples = re.findall(r"(?s)```yaml\n(.*?)```", manual)
    assert examples
    for example in examples:
        render(yaml.safe_load(example))


def test_the_values_reach_the_objects():
    manifest = render(EVERYTHING)
    pod, env = manifest.pod_spec, manifest.environment({"bucket": {"LARDER_BACKUP_S3_REGION": "north"}})
    assert manifest.container["image"] == "example.org/larder:next"
    assert pod["imagePullSecrets"] == [{"name": "registry"}]
    assert all(pod[field] == EVERYTHING[field] for field in ("nodeSelector", "tolerations", "priorityClassName"))
    assert pod["topologySpreadConstraints"][0]["whenUnsatisfiable"] == "DoNotSchedule"
    assert [one["secret"]["secretName"] for one in pod["volumes"] if "secret" in one] == ["passwords", "certificate"]
    mounts = {mount["name"] for mount in manifest.container["volumeMounts"]}
    assert mounts == {"data", *(volume["name"] for volume in pod["volumes"])} and "backups" in mounts
    claim = manifest.stateful_set["volumeClaimTemplates"][0]["spec"]
    assert (claim["storageClassName"], claim["resources"]["requests"]["storage"]) == ("fast", "1Ti")
    assert len(env["LARDER_CLUSTER_PEERS"].split(",")) == 5
    assert env["LARDER_CLUSTER_PREVIOUS_SECRET_FILE"] == "/etc/larder/secrets/previous"
    assert (env["LARDER_ARCHIVE"], env["LARDER_BACKUP_S3_REGION"]) == ("/backups", "north")
    service = manifest.objects["Service", "larder"]
    assert service["type"] == "LoadBalancer"
    assert {port["targetPort"] for port in service["ports"]} == set(manifest.ports) - {"cluster", "admin"}
    assert {"resp", "resp-tls"} < set(manifest.ports)


@pytest.mark.parametrize(("value", "variable"), [("restoreFrom", "RESTORE_FROM"), ("standbyOf", "STANDBY_OF")])
def test_the_place_to_load_reaches_the_pods(value, variable):
    assert render({value: "s3://backups/larder"}).environment({})[f"LARDER_{variable}"] == "s3://backups/larder"


def test_settings_keep_their_values():
    settings = {"maxmemory": 10_000_000_000, "cluster-balance": False, "cluster-zone": "a: b", "backup-keep": 0}
    env = render({"settings": settings}).environment({})
    texts = [env["LARDER_" + name.upper().replace("-", "_")] for name in settings]
    assert texts == ["10000000000", "no", "a: b", "0"]


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replica": 1}, "replica"),
        ({"replicas": 0}, "replicas"),
        ({"settings": {"requirepass": "secret"}}, "read from the Secret"),
        ({"restoreFrom": "/a", "standbyOf": "/b"}, "only one of"),
        ({"monitoring": {"alerts": True}}, "needs monitoring.podMonitor"),
        ({"monitoring": {"podMonitor": True}, "networkPolicy": {"enabled": True}}, "must admit Prometheus"),
    ],
)
def test_wrong_values_are_refused(values, message):
    assert message in helm_template(values, status=1)


def test_two_releases_share_no_object_and_no_pod():
    first, second = render(EVERYTHING), render(EVERYTHING, "orders")
    assert not first.objects.keys() & second.objects.keys()
    for manifest, label in [(first, "larder"), (second, "larder-orders")]:
        assert set(re.findall(r"app.kubernetes.io/name: (\S+)", yaml.safe_dump([*manifest.objects.values()]))) == {
            label
        }


def test_a_single_node_never_sets_its_directory_aside():
    assert "command" not in render({"replicas": 1}).container


def test_the_network_policy_opens_the_cluster_port_only_to_members():
    def rules(**policy):
        manifest = render({"networkPolicy": {"enabled": True} | policy})
        members, *others = manifest.objects["NetworkPolicy", "larder"]["ingress"]
        assert members == {"from": [{"podSelector": manifest.stateful_set["selector"]}]}
        return [(rule["from"], [port["port"] for port in rule["ports"]]) for rule in others]

    assert rules() == [([{"podSelector": {}}], [6379, 8080, 5672, 15672, 9000])]
    assert rules(clients=[], monitoring=[PROMETHEUS]) == [([PROMETHEUS], [9121])]


def test_the_alerts_are_those_of_contrib_for_one_release():
    objects = render(EVERYTHING).objects
    (endpoint,) = objects["PodMonitor", "larder"]["podMetricsEndpoints"]
    assert {"action": "replace", "targetLabel": "job", "replacement": f"{NAMESPACE}/larder"} in endpoint["relabelings"]
    job = f'job="{NAMESPACE}/larder"'
    (group,) = objects["PrometheusRule", "larder"]["groups"]
    for rule in group["rules"]:
        assert not re.search(rf"\b(larder_\w+|up)\b(?!\{{{job})", rule["expr"]), rule["expr"]
        unscoped = rule["expr"].replace(f"up{{{job}}}", 'up{job="larder"}')
        rule["expr"] = unscoped.replace(f"{{{job}}}", "").replace(f"{job},", "")
    assert [group] == yaml.safe_load((ROOT / "contrib/alerts.yml").read_text())["groups"]
