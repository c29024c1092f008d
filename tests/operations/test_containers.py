"""The image, the Compose file, and the pods of the manifest and the chart.

No container engine runs them (tests/harness/containers.py).
"""

import contextlib
import os
import re
import shutil
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.harness import ROOT, Authority, Connection, Http, wait_until
from tests.harness.broker import basic
from tests.harness.containers import Container, Engine, Image, can_switch_user
from tests.harness.kubernetes import NAMESPACE, Manifest, Secrets, directory, needs_helm, plain_manifest, render
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.waiting import WAIT_SECONDS

SECRETS = {"cluster-secret": "5ec2e7" * 8, "password": "open sesame"}
IMAGE = Image()
# What `Engine.exec` raises before the container has its first process.
NOT_STARTED = (subprocess.CalledProcessError, ValueError)
COMPOSE = yaml.safe_load((ROOT / "packaging/compose.yaml").read_text())
MANIFEST = plain_manifest()
POD_PORTS = MANIFEST.ports


@contextlib.contextmanager
def start_engine(home: Path) -> Iterator[Engine]:
    if not can_switch_user():
        pytest.skip("only root can run a process as the image's user")
    umask = os.umask(0o022)
    try:
        with contextlib.closing(Engine(home)) as engine:
            yield engine
    finally:
        os.umask(umask)


def docker_volume(path: Path) -> Path:
    """A new volume has the owner of the image's directory."""
    return directory(path, IMAGE.uid, IMAGE.gid, 0o755)


def compose_container(home: Path, name: str) -> Container:
    service = COMPOSE["services"][name]
    assert not {"entrypoint", "command", "user", "healthcheck", "env_file"} & set(service), "not emulated"
    ((volume, target),) = (mount.split(":") for mount in service["volumes"])
    assert volume in COMPOSE["volumes"]
    mounts = {f"/run/secrets/{secret}": home / COMPOSE["secrets"][secret]["file"] for secret in service["secrets"]}
    return Container(name, IMAGE, service["environment"], mounts | {target: docker_volume(home / volume)}, target)


def start_pods(engine: Engine, manifest: Manifest, secrets: Secrets) -> list[Container]:
    """Starts all pods, each in a zone of its own."""
    ordinals = range(manifest.stateful_set["replicas"])
    pods = [manifest.pod(engine.home, ordinal, secrets, zone=f"zone-{ordinal}") for ordinal in ordinals]
    for pod in pods:
        engine.start(pod)
    return pods


def start_vault(engine: Engine, home: Path) -> tuple[Container, dict[str, str]]:
    """Starts an S3 service. Returns it, and the Secret `larder-backup` of the manual for it."""
    env = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "LARDER_REQUIREPASS": SECRETS["password"]}
    mounts, flags = {"/data": docker_volume(home / "vault")}, ["--s3-port", "9000", "--s3-buckets", "backups"]
    vault = Container("vault", IMAGE, env, mounts, "/data", flags)
    engine.start(vault)
    wait_until_healthy(engine, vault)
    text = (ROOT / "docs/containers.md").read_text().replace("https://s3.example.com", f"http://{vault.address}:9000")
    secret = {name: value.strip("'") for name, value in re.findall(r"--from-literal=(LARDER_\w+)=('.*?'|\S+)", text)}
    return vault, secret | {"LARDER_BACKUP_S3_ACCESS_KEY": KEY, "LARDER_BACKUP_S3_SECRET_KEY": SECRET}


def serves_amqp_and_s3(container: Container) -> bool:
    """Returns whether the AMQP port is open, and the management API and S3 need credentials."""

    def status(port: str, path: str, **headers: str) -> int:
        with contextlib.closing(Http(POD_PORTS[port], host=container.address)) as client:
            return client.request("GET", path, **headers).status

    check, login = f"/api/health/checks/port-listener/{POD_PORTS['amqp']}", basic(f"default:{SECRETS['password']}")
    statuses = [status("management", check, authorization=login), status("management", check), status("s3", "/box/a")]
    return statuses[:2] == [200, 401] and statuses[2] in (403, 404)


def probe(container: Container, kind: str) -> int:
    """Sends the probe from outside the pod, as the kubelet does. Returns the status."""
    request = MANIFEST.container[kind]["httpGet"]
    with contextlib.closing(Http(POD_PORTS[request["port"]], host=container.address)) as client:
        return client.request("GET", request["path"]).status


def wait_for_probe(container: Container, kind: str, status: int) -> None:
    wait_until(lambda: probe(container, kind) == status, f"{kind} of {container.name} is {status}", ignore=OSError)


def wait_until_ready(pods: list[Container]) -> None:
    for pod in pods:
        wait_for_probe(pod, "readinessProbe", 200)


def wait_for_reply(container: Container, port: int, reply: bytes, *command: object) -> None:
    def is_expected() -> bool:
        with Connection(port, container.address, timeout=WAIT_SECONDS) as connection:
            assert "NOAUTH" in str(connection.call("PING")), "a password is required"
            connection.call("AUTH", SECRETS["password"])
            return connection.call(*command) == reply

    wait_until(is_expected, f"{container.name} replies {reply!r}", ignore=(OSError, AssertionError))


def wait_until_healthy(engine: Engine, container: Container) -> None:
    def is_healthy() -> bool:
        return engine.exec(container, *IMAGE.health_check).returncode == 0

    wait_until(is_healthy, f"{container.name} is healthy", ignore=NOT_STARTED)


def wait_for_members(engine: Engine, containers: list[Container]) -> None:
    """Waits until `larder cluster status`, run in each container, shows exactly these voters, by name, and a leader.

    One container's view is not enough: it shows a member as ALIVE for some seconds after that has stopped.
    """

    def sees_all(asked: Container) -> bool:
        status = engine.exec(asked, "larder", "cluster", "status").stdout
        rows = re.findall(r"^\d+ +(\w+) +(\w+) +(\S+):\d+", status, re.MULTILINE)
        voters = sorted(host for role, state, host in rows if role in ("leader", "follower") and state == "ALIVE")
        has_leader = any(role == "leader" for role, _, _ in rows)
        return has_leader and len(rows) == len(containers) and voters == sorted(one.name for one in containers)

    wait_until(lambda: all(map(sees_all, containers)), "all containers are voting members", ignore=NOT_STARTED)


def remove_member(engine: Engine, asked: Container, removed: Container) -> None:
    status = engine.exec(asked, "larder", "cluster", "status").stdout
    (member,) = re.findall(rf"(?m)^(\d+) .* {re.escape(removed.name)}:", status)
    wait_until(lambda: engine.exec(asked, "larder", "cluster", "remove", member).returncode == 0, "it is removed")


def files_of(path: Path) -> dict[Path, bytes]:
    return {file.relative_to(path): file.read_bytes() for file in path.rglob("*") if file.is_file()}


def test_the_manifest_is_consistent():
    stateful_set, pod = MANIFEST.stateful_set, MANIFEST.pod_spec
    labels = stateful_set["template"]["metadata"]["labels"]
    peers, clients = MANIFEST.objects["Service", stateful_set["serviceName"]], MANIFEST.objects["Service", "larder"]
    budget = MANIFEST.objects["PodDisruptionBudget", "larder"]
    assert peers["selector"] == clients["selector"] == labels
    assert budget["selector"] == stateful_set["selector"] == {"matchLabels": labels}
    assert stateful_set["replicas"] - budget["maxUnavailable"] > stateful_set["replicas"] / 2
    assert (peers["clusterIP"], peers["publishNotReadyAddresses"]) == ("None", True)
    assert "publishNotReadyAddresses" not in clients
    assert stateful_set["podManagementPolicy"] == "Parallel"
    assert pod["enableServiceLinks"] is False
    assert all(POD_PORTS[port["targetPort"]] == port["port"] for port in peers["ports"] + clients["ports"])
    assert set(POD_PORTS.values()) == IMAGE.ports | {POD_PORTS[name] for name in ("amqp", "management", "s3")}
    assert pod["securityContext"]["fsGroup"] == IMAGE.gid and IMAGE.uid != 0
    assert f"--uid {IMAGE.uid} " in IMAGE.instructions["RUN"] and f"--gid {IMAGE.gid} " in IMAGE.instructions["RUN"]


def test_existing_installations_can_apply_the_manifest():
    """Kubernetes refuses to change these fields. The values are those of the first manifest."""
    mutable = {"replicas", "template", "updateStrategy", "minReadySeconds"}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    assert {name: value for name, value in MANIFEST.stateful_set.items() if name not in mutable} == {
        "serviceName": "larder-peers",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"app.kubernetes.io/name": "larder"}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    kinds = ("Service", "PodDisruptionBudget", "StatefulSet")
    assert set(MANIFEST.objects) == {("Service", "larder-peers"), *((kind, "larder") for kind in kinds)}
    # The pods must also find their data and their peers.
    env = MANIFEST.environment({})
    assert {"name": "data", "mountPath": "/data"} in MANIFEST.container["volumeMounts"]
    assert env["LARDER_DATA_DIR"] == "/data/larder"
    assert env["LARDER_CLUSTER_PEERS"] == ",".join(f"larder-{n}.larder-peers.{NAMESPACE}.svc:7379" for n in range(3))


@pytest.mark.long
@pytest.mark.netns
def test_the_image_runs_one_node(tmp_path):
    with start_engine(tmp_path) as engine:
        volume = IMAGE.instructions["VOLUME"]
        mounts = {volume: docker_volume(tmp_path / "volume")}
        node = Container("larder", IMAGE, {"LARDER_REQUIREPASS": SECRETS["password"]}, mounts, volume)
        engine.start(node)
        wait_for_reply(node, 6379, b"OK", "SET", "key", "value")
        wait_until_healthy(engine, node)
        assert Http(9121, host=node.address).request("GET", "/metrics").status == 200
        assert (mounts[volume] / "MANIFEST").stat().st_uid == IMAGE.uid
        assert engine.stop(node) == 0


@pytest.mark.long
@pytest.mark.netns
def test_the_image_is_healthy_with_larder_dev(tmp_path):
    with start_engine(tmp_path) as engine:
        flags = ["dev", "--bind", "*", "--allow-unprotected", "--data-dir", "/data"]
        node = Container("larder", IMAGE, {}, {"/data": docker_volume(tmp_path / "volume")}, "/data", flags)
        engine.start(node)
        wait_until_healthy(engine, node)
        assert engine.stop(node) == 0
        node.args = [*flags, "--free-ports", "--admin-port", "9121"]
        engine.start(node)
        wait_until_healthy(engine, node)
        assert engine.stop(node) == 0
        for further, port in [(["--admin-port", "9200"], "9200"), (["--free-ports"], "0")]:
            node.args = [*flags, *further, "--", "larder", "cli", "CONFIG", "GET", "admin-port"]
            engine.start(node)
            assert node.process.wait(WAIT_SECONDS) == 0
            assert engine.log(node).endswith(f"admin-port\n{port}\n")


@pytest.mark.long
@pytest.mark.netns
def test_the_compose_file_forms_a_cluster(tmp_path):
    with start_engine(tmp_path) as engine:
        (tmp_path / "secrets").mkdir(mode=0o700)
        for name, value in SECRETS.items():
            (tmp_path / "secrets" / name).write_text(value + "\n")
        nodes = [compose_container(tmp_path, name) for name in COMPOSE["services"]]
        for node in nodes:
            engine.start(node)
        for node in nodes:
            resp, http = (int(port.rpartition(":")[2]) for port in COMPOSE["services"][node.name]["ports"])
            wait_for_reply(node, resp, b"OK", "SET", node.name, "value")
            wait_until_healthy(engine, node)
            assert Http(http, host=node.address).request("GET", f"/v1/kv/{node.name}").status == 401
        wait_for_members(engine, nodes)

        # `docker compose down` keeps the volumes. The new containers have other addresses.
        assert [engine.stop(node) for node in nodes] == [0, 0, 0]
        for node in nodes:
            engine.start(node)
        for node in nodes:
            wait_for_reply(node, resp, b"value", "GET", nodes[0].name)
        wait_for_members(engine, nodes)
        assert not any("does not match any setting" in engine.log(node) for node in nodes)


@pytest.mark.long
@pytest.mark.netns
def test_the_stateful_set_forms_a_cluster_and_replaces_pods(tmp_path):
    with start_engine(tmp_path) as engine:
        vault, backup = start_vault(engine, tmp_path)
        secrets = {"larder": SECRETS, "larder-backup": backup}
        pods = [MANIFEST.pod(tmp_path, ordinal, secrets) for ordinal in range(MANIFEST.stateful_set["replicas"])]
        resp = POD_PORTS["resp"]

        # The names of the other pods do not resolve yet.
        engine.start(pods[2])
        wait_for_probe(pods[2], "livenessProbe", 200)
        assert probe(pods[2], "readinessProbe") == 503
        engine.start(pods[0])
        engine.start(pods[1])
        wait_until_ready(pods)
        wait_for_members(engine, pods)
        wait_for_reply(pods[0], resp, b"OK", "SET", "key", "value")
        wait_until(lambda: serves_amqp_and_s3(pods[0]), "the ports of the Service answer", ignore=OSError)

        # Without a quorum, the last pod is not ready, and is not restarted either. Two pods return with new addresses.
        assert engine.stop(pods[1]) == 0
        engine.stop(pods[2], kill=True)
        wait_for_probe(pods[0], "readinessProbe", 503)
        assert probe(pods[0], "livenessProbe") == 200
        engine.start(pods[1])
        engine.start(pods[2])
        wait_until_ready(pods)
        wait_for_members(engine, pods)

        # A pod loses its volume.
        assert engine.stop(pods[1]) == 0
        shutil.rmtree(pods[1].mounts["/data"])
        pods[1] = MANIFEST.pod(tmp_path, 1, secrets)
        engine.start(pods[1])
        wait_for_probe(pods[1], "readinessProbe", 200)
        wait_for_members(engine, pods)
        wait_for_reply(pods[1], resp, b"value", "GET", "key")
        wait_until(lambda: engine.exec(pods[1], "larder", "cluster", "verify").returncode == 0, "the data is the same")
        assert not any("does not match any setting" in engine.log(one) for one in pods)
        bucket = s3_client(9000, host=vault.address)
        wait_until(
            lambda: bucket.list_objects_v2(Bucket="backups", Prefix="larder/log/")["KeyCount"], "the log is archived"
        )


@pytest.mark.long
@pytest.mark.netns
def test_a_removed_pod_joins_again_and_keeps_its_old_data(tmp_path):
    with start_engine(tmp_path) as engine:
        secrets = {"larder": SECRETS}
        pods = start_pods(engine, MANIFEST, secrets)
        wait_for_members(engine, pods)
        wait_for_reply(pods[0], 6379, b"OK", "SET", "key", "value")
        wait_until((pods[2].mounts["/run/larder"] / "was-ready").exists, "the pod has been ready")
        volume = pods[2].mounts["/data"]

        # Until the StatefulSet is scaled down, the kubelet restarts the container. It must not join again.
        remove_member(engine, pods[0], pods[2])
        assert engine.wait(pods[2]) == 0
        engine.start(pods[2])
        assert engine.wait(pods[2]) == 2
        old_files = files_of(volume / "larder")

        pods[2] = MANIFEST.pod(tmp_path, 2, secrets)
        engine.start(pods[2])
        wait_for_members(engine, pods)
        wait_for_reply(pods[2], 6379, b"value", "GET", "key")
        (aside,) = volume.glob("larder-removed-*")
        assert files_of(aside) == old_files

        # Scaled down first, the member learns of its removal only in the next pod.
        assert engine.stop(pods[2]) == 0
        remove_member(engine, pods[0], pods[2])
        pods[2] = MANIFEST.pod(tmp_path, 2, secrets)
        engine.start(pods[2])
        assert engine.wait(pods[2]) == 0
        engine.start(pods[2])
        wait_for_members(engine, pods)
        wait_for_reply(pods[2], 6379, b"value", "GET", "key")
        assert len(list(volume.glob("larder-removed-*"))) == 2


@needs_helm
@pytest.mark.long
@pytest.mark.netns
def test_the_chart_runs_one_node_that_grows_into_a_cluster(tmp_path):
    with start_engine(tmp_path) as engine:
        vault, backup = start_vault(engine, tmp_path)
        access = {name: value for name, value in backup.items() if "_S3_" in name}
        secrets = {"orders": SECRETS, "orders-backup": access}
        values = {"backup": {"archive": "s3://backups/orders"}}
        (single,) = start_pods(engine, render(values | {"replicas": 1}, "orders"), secrets)
        wait_until_ready([single])
        wait_for_reply(single, 6379, b"OK", "SET", "key", "value")
        wait_until(lambda: serves_amqp_and_s3(single), "the ports of the Service answer", ignore=OSError)
        bucket = s3_client(9000, host=vault.address)
        wait_until(lambda: bucket.list_objects_v2(Bucket="backups", Prefix="orders/log/")["KeyCount"], "it archives")
        assert engine.stop(single) == 0

        pods = start_pods(engine, render(values, "orders"), secrets)
        wait_for_members(engine, pods)
        wait_for_reply(pods[2], 6379, b"value", "GET", "key")
        assert engine.exec(pods[2], "larder", "cli", "CONFIG", "GET", "cluster-zone").stdout.split()[1] == "zone-2"
        assert not any("does not match any setting" in engine.log(pod) for pod in pods)


@needs_helm
@pytest.mark.long
@pytest.mark.netns
@pytest.mark.parametrize("client_certificates", [False, True])
def test_the_chart_runs_a_cluster_with_only_tls(tmp_path, client_certificates):
    authority = Authority(tmp_path / "ca", "ca")
    certificate, key = authority.sign("larder", hosts=[f"*.larder-peers.{NAMESPACE}.svc", f"larder.{NAMESPACE}.svc"])
    files = {"tls.crt": certificate, "tls.key": key, "ca.crt": authority.certificate}
    secrets = {"larder": SECRETS, "larder-tls": {name: path.read_text() for name, path in files.items()}}
    manifest = render({"tls": {"secretName": "larder-tls", "clientCertificates": client_certificates}})
    with start_engine(tmp_path) as engine:
        pods = start_pods(engine, manifest, secrets)
        wait_until_ready(pods)
        wait_for_members(engine, pods)
        for pod in pods:
            assert engine.exec(pod, "larder", "cli", "SET", "key", "value").stdout == "OK\n"

        sockets = engine.exec(pods[0], "ss", "--listening", "--tcp", "--numeric", "--no-header").stdout
        assert {int(line.split()[3].rpartition(":")[2]) for line in sockets.splitlines()} == {*manifest.ports.values()}
        assert not {6379, 8080, 5672, 15672, 9000} & {*manifest.ports.values()}

        context = ssl.create_default_context(cafile=authority.certificate)
        context.check_hostname = False
        refusal = pytest.raises(OSError) if client_certificates else contextlib.nullcontext()
        with refusal, contextlib.closing(Http(manifest.ports["https"], context, host=pods[0].address)) as client:
            assert client.request("GET", "/v1/kv/key").status == 401


def write_and_archive(engine: Engine, pod: Container, key: str) -> None:
    wait_for_reply(pod, 6379, b"OK", "SET", key, "value")
    written = time.time()

    def is_archived(one: Container) -> bool:
        info = engine.exec(one, "larder", "cli", "INFO", "persistence").stdout
        return any(written < int(second) for second in re.findall(r"archive_until_time:(\d+)", info))

    running = [one for one in engine.containers.values() if one.process]
    wait_until(lambda: any(map(is_archived, running)), f"{key} is archived")


@needs_helm
@pytest.mark.long
@pytest.mark.netns
@pytest.mark.parametrize("replicas", [1, 3])
def test_the_chart_restores_after_the_loss_of_all_volumes(tmp_path, replicas):
    place = "s3://backups/larder"
    values = {"replicas": replicas, "backup": {"archive": place}, "settings": {"archive-interval": 1}}
    manifest = render(values | {"restoreFrom": place})
    with start_engine(tmp_path) as engine:
        secrets = {"larder": SECRETS, "larder-backup": start_vault(engine, tmp_path)[1]}
        pods = start_pods(engine, manifest, secrets)
        wait_until_ready(pods)
        write_and_archive(engine, pods[0], "key")
        for pod in pods:
            engine.stop(pod, kill=True)
            shutil.rmtree(pod.mounts["/data"])

        pods = start_pods(engine, manifest, secrets)
        wait_until_ready(pods)
        for pod in pods:
            wait_for_reply(pod, 6379, b"value", "GET", "key")


@needs_helm
@pytest.mark.long
@pytest.mark.netns
@pytest.mark.parametrize("replicas", [1, 3])
def test_the_chart_runs_a_standby_that_takes_over(tmp_path, replicas):
    place = "s3://backups/larder"
    first = render({"replicas": 1, "backup": {"archive": place}, "settings": {"archive-interval": 1}})
    second = render({"replicas": replicas, "standbyOf": place, "backup": {"archive": "s3://backups/second"}}, "second")
    with start_engine(tmp_path) as engine:
        _, backup = start_vault(engine, tmp_path)
        secrets = {"larder": SECRETS, "larder-backup": backup, "second": SECRETS, "second-backup": backup}
        (primary,) = start_pods(engine, first, secrets)
        pods = start_pods(engine, second, secrets)
        write_and_archive(engine, primary, "key")
        wait_until_ready(pods[:1])
        wait_for_reply(pods[0], 6379, b"value", "GET", "key")
        for pod in pods[1:]:
            wait_for_probe(pod, "livenessProbe", 200)
            assert probe(pod, "readinessProbe") == 503

        engine.stop(primary, kill=True)
        promotion = engine.exec(pods[0], "larder", "promote")
        assert promotion.returncode == 0, promotion.stderr
        wait_until_ready(pods)
        wait_for_reply(pods[-1], 6379, b"OK", "SET", "later", "value")

        # New pods with the same values are no standby again.
        assert [engine.stop(pod) for pod in pods] == [0] * replicas
        pods = start_pods(engine, second, secrets)
        wait_until_ready(pods)
        wait_for_reply(pods[0], 6379, b"value", "GETDEL", "later")
