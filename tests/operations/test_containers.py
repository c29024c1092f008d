"""The image, the Compose file and the Kubernetes manifest. No container engine runs them (tests/harness/containers.py)."""

import contextlib
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.harness import ROOT, Connection, Http, wait_until
from tests.harness.broker import basic
from tests.harness.containers import Container, Engine, Image, can_switch_user, expand
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.waiting import WAIT_SECONDS

SECRETS = {"cluster-secret": "5ec2e7" * 8, "password": "open sesame"}
NAMESPACE = "shop"
IMAGE = Image()
# What `Engine.exec` raises before the container has its first process.
NOT_STARTED = (subprocess.CalledProcessError, ValueError)
COMPOSE = yaml.safe_load((ROOT / "packaging/compose.yaml").read_text())
OBJECTS = {
    (one["kind"], one["metadata"]["name"]): one["spec"]
    for one in yaml.safe_load_all((ROOT / "packaging/kubernetes.yaml").read_text())
}
STATEFUL_SET = OBJECTS["StatefulSet", "larder"]
POD = STATEFUL_SET["template"]["spec"]
(POD_CONTAINER,) = POD["containers"]
POD_PORTS = {port["name"]: port["containerPort"] for port in POD_CONTAINER["ports"]}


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


def directory(path: Path, uid: int, gid: int, mode: int) -> Path:
    path.mkdir()
    os.chown(path, uid, gid)
    path.chmod(mode)
    return path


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


def pod(home: Path, ordinal: int, claim: str = "first", backup: dict[str, str] | None = None) -> Container:
    """A pod of the StatefulSet with a new volume. `backup` is the Secret `larder-backup`, if it exists."""
    assert not {"command", "args"} & set(POD_CONTAINER), "not emulated"
    assert POD_CONTAINER["envFrom"] == [{"secretRef": {"name": "larder-backup", "optional": True}}]
    assert not {"runAsUser", "runAsGroup"} & {*POD["securityContext"], *POD_CONTAINER["securityContext"]}
    env = dict(backup or {})
    for variable in POD_CONTAINER["env"]:
        if "value" in variable:
            env[variable["name"]] = expand(variable["value"], env)
        else:
            assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.namespace"}}
            env[variable["name"]] = NAMESPACE

    group = POD["securityContext"]["fsGroup"]
    data = directory(home / f"data-{ordinal}-{claim}", 0, group, 0o2775)
    directory(data / "lost+found", 0, group, 0o2770)
    (volume,) = POD["volumes"]
    secrets = directory(home / f"secrets-{ordinal}-{claim}", 0, group, 0o2755)
    for name, value in SECRETS.items():
        (secrets / name).write_text(value)
        (secrets / name).chmod(volume["secret"]["defaultMode"])
    paths = {mount["name"]: mount["mountPath"] for mount in POD_CONTAINER["volumeMounts"]}
    data_path = paths[STATEFUL_SET["volumeClaimTemplates"][0]["metadata"]["name"]]
    name = f"larder-{ordinal}.{STATEFUL_SET['serviceName']}.{NAMESPACE}.svc"
    return Container(name, IMAGE, env, {data_path: data, paths[volume["name"]]: secrets}, data_path)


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
    request = POD_CONTAINER[kind]["httpGet"]
    with contextlib.closing(Http(POD_PORTS[request["port"]], host=container.address)) as client:
        return client.request("GET", request["path"]).status


def wait_for_probe(container: Container, kind: str, status: int) -> None:
    wait_until(lambda: probe(container, kind) == status, f"{kind} of {container.name} is {status}", ignore=OSError)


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


def test_the_manifest_is_consistent():
    labels = STATEFUL_SET["template"]["metadata"]["labels"]
    peers, clients = OBJECTS["Service", STATEFUL_SET["serviceName"]], OBJECTS["Service", "larder"]
    budget = OBJECTS["PodDisruptionBudget", "larder"]
    assert peers["selector"] == clients["selector"] == labels
    assert budget["selector"] == STATEFUL_SET["selector"] == {"matchLabels": labels}
    assert STATEFUL_SET["replicas"] - budget["maxUnavailable"] > STATEFUL_SET["replicas"] / 2
    assert (peers["clusterIP"], peers["publishNotReadyAddresses"]) == ("None", True)
    assert "publishNotReadyAddresses" not in clients
    assert STATEFUL_SET["podManagementPolicy"] == "Parallel"
    assert POD["enableServiceLinks"] is False
    assert all(POD_PORTS[port["targetPort"]] == port["port"] for port in peers["ports"] + clients["ports"])
    assert set(POD_PORTS.values()) == IMAGE.ports | {POD_PORTS[name] for name in ("amqp", "management", "s3")}
    assert POD["securityContext"]["fsGroup"] == IMAGE.gid and IMAGE.uid != 0
    assert f"--uid {IMAGE.uid} " in IMAGE.instructions["RUN"] and f"--gid {IMAGE.gid} " in IMAGE.instructions["RUN"]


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
        pods = [pod(tmp_path, ordinal, backup=backup) for ordinal in range(STATEFUL_SET["replicas"])]
        resp = POD_PORTS["resp"]

        # The names of the other pods do not resolve yet.
        engine.start(pods[2])
        wait_for_probe(pods[2], "livenessProbe", 200)
        assert probe(pods[2], "readinessProbe") == 503
        engine.start(pods[0])
        engine.start(pods[1])
        for one in pods:
            wait_for_probe(one, "readinessProbe", 200)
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
        for one in pods:
            wait_for_probe(one, "readinessProbe", 200)
        wait_for_members(engine, pods)

        # A pod loses its volume.
        assert engine.stop(pods[1]) == 0
        pods[1] = pod(tmp_path, 1, claim="second", backup=backup)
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
