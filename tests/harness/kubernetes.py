"""Renders the Helm chart, and turns the pods of a manifest into containers, as the kubelet would.

Scheduling, Services, NetworkPolicies and the API server's validation are not emulated.
"""

import json
import os
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.harness.containers import Container, Image, expand
from tests.harness.paths import ROOT
from tests.harness.programs import run_program

CHART = ROOT / "packaging/helm/larder"
NAMESPACE = "shop"
# The content of Secrets, by their names.
Secrets = Mapping[str, Mapping[str, str]]

needs_helm = pytest.mark.skipif(not shutil.which("helm"), reason="helm is not installed")


def directory(path: Path, uid: int, gid: int, mode: int) -> Path:
    """Gives a directory this owner and mode. Creates it if it is missing."""
    path.mkdir(exist_ok=True)
    os.chown(path, uid, gid)
    path.chmod(mode)
    return path


def helm_template(values: Mapping[str, Any], release: str = "larder", status: int = 0) -> str:
    """Returns the rendered chart, or Helm's error if `status` is not 0."""
    command = ["helm", "template", release, CHART, "--namespace", NAMESPACE, "--values", "-"]
    done = run_program(*command, input=json.dumps(values), status=status)
    return done.stderr if status else done.stdout


class Manifest:
    """The objects of one release. `objects` has their `spec`, by kind and name."""

    def __init__(self, text: str) -> None:
        documents = filter(None, yaml.safe_load_all(text))
        self.objects = {(one["kind"], one["metadata"]["name"]): one["spec"] for one in documents}
        (self.name,) = (name for kind, name in self.objects if kind == "StatefulSet")
        self.stateful_set = self.objects["StatefulSet", self.name]
        self.pod_spec = self.stateful_set["template"]["spec"]
        (self.container,) = self.pod_spec["containers"]
        self.ports: dict[str, int] = {port["name"]: port["containerPort"] for port in self.container["ports"]}

    def environment(self, secrets: Secrets, zone: str = "") -> dict[str, str]:
        """Returns the variables of a pod. `zone` is empty if Kubernetes does not label pods with theirs."""
        fields = {"metadata.namespace": NAMESPACE, "metadata.labels['topology.kubernetes.io/zone']": zone}
        (source,) = self.container["envFrom"]
        assert source["secretRef"]["optional"]
        env = dict(secrets.get(source["secretRef"]["name"], {}))
        for variable in self.container["env"]:
            if "value" in variable:
                env[variable["name"]] = expand(variable["value"], env)
            else:
                env[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        return env

    def pod(self, home: Path, ordinal: int, secrets: Secrets, zone: str = "") -> Container:
        """Returns a new pod. It gets the volume of an earlier pod with this ordinal, unless that was deleted."""
        assert "args" not in self.container and "initContainers" not in self.pod_spec, "not emulated"
        assert not {"runAsUser", "runAsGroup"} & {*self.pod_spec["securityContext"], *self.container["securityContext"]}
        name = f"{self.name}-{ordinal}"
        group = self.pod_spec["securityContext"]["fsGroup"]
        paths = {mount["name"]: mount["mountPath"] for mount in self.container["volumeMounts"]}

        claim = self.stateful_set["volumeClaimTemplates"][0]["metadata"]["name"]
        data = directory(home / f"{claim}-{name}", 0, group, 0o2775)
        directory(data / "lost+found", 0, group, 0o2770)
        host = f"{name}.{self.stateful_set['serviceName']}.{NAMESPACE}.svc"
        pod = Container(host, Image(), self.environment(secrets, zone), {paths[claim]: data}, paths[claim])
        pod.command = [expand(word, pod.env) for word in self.container.get("command", [])]

        for volume in self.pod_spec["volumes"]:
            path = Path(tempfile.mkdtemp(prefix=f"{volume['name']}-{name}-", dir=home))
            pod.mounts[paths[volume["name"]]] = directory(path, 0, group, 0o2775)
            if "emptyDir" in volume:
                pod.scratch = paths[volume["name"]]
                continue
            for key, value in secrets[volume["secret"]["secretName"]].items():
                (path / key).write_text(value)
                (path / key).chmod(volume["secret"]["defaultMode"])
        return pod


def render(values: Mapping[str, Any], release: str = "larder") -> Manifest:
    """Renders the chart with these values."""
    return Manifest(helm_template(values, release))


def plain_manifest() -> Manifest:
    """Reads `packaging/kubernetes.yaml`, which needs no Helm."""
    return Manifest((ROOT / "packaging/kubernetes.yaml").read_text())
