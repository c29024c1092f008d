"""`larder dev`, and `scripts/cluster.sh`."""

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pika
import pytest
from botocore.exceptions import ClientError

from tests.harness import LARDER, ROOT, Connection, Http, Server, StartServer, free_port, run_larder, wait_until
from tests.harness.broker import basic
from tests.harness.dev import Dev, dev, disk_bytes, has_ended, wait_for_end
from tests.harness.programs import run_program
from tests.harness.s3_requests import error_of
from tests.harness.s3_server import s3_client

TEST_KEYS = ("minioadmin", "testing", "test")
USAGE, LOCKED, ADDRESS_UNAVAILABLE = 2, 5, 7


def request(server: Dev, service: str, method: str, path: str, body: bytes | None = None, **headers: str):
    with contextlib.closing(Http(server.info[f"{service}_port"])) as client:
        return client.request(method, path, body, **headers)


def s3(server: Dev, key: str = "minioadmin"):
    return s3_client(server.info["s3_port"], key, key)


@pytest.mark.long
def test_it_serves_every_protocol_and_leaves_nothing(tmp_path):
    # These are meant for another server.
    foreign = {"LARDER_REQUIREPASS": "secret", "LARDER_DATA_DIR": tmp_path / "real", "LARDER_BIND": "*"}
    foreign |= {"MINIO_ROOT_USER": "root", "MINIO_ROOT_PASSWORD": "password", "RABBITMQ_DEFAULT_USER": "admin"}
    with dev("--s3-buckets", "box", env=foreign | {"TMPDIR": tmp_path}) as server:
        assert server.call("SET", "key", "value") == b"OK"
        assert server.call("CONFIG", "GET", "bind") == [b"bind", b"127.0.0.1"]
        assert request(server, "http", "GET", "/v1/kv/key").body == b"value"
        assert request(server, "management", "GET", "/api/overview", authorization=basic("guest:guest")).status == 200
        with pika.BlockingConnection(pika.URLParameters(server.info["amqp_url"])) as connection:
            connection.channel().queue_declare("work")
        for key in TEST_KEYS:
            s3(server, key).put_object(Bucket="box", Key=key, Body=os.urandom(100_000))
        assert error_of(s3_client(server.info["s3_port"], "test", "wrong").list_buckets) == "SignatureDoesNotMatch"
        assert error_of(s3(server, "unknown").list_buckets) == "InvalidAccessKeyId"
        assert server.call("ACCESSKEY", "LIST") == []
        assert Path(server.info["data_dir"]).parent == tmp_path
        assert 2 << 20 < disk_bytes(server.info["data_dir"], server.pids()[1]) < 10_000_000
        assert server.interrupt() == 0
    assert all(map(has_ended, server.pids())) and list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_only_dev_has_the_test_keys_and_only_without_a_password(start_server: StartServer):
    server = start_server(s3=True, start=False)
    with dev("--data-dir", server.dir) as development:
        s3(development).create_bucket(Bucket="box")
        with Connection(development.info["redis_port"]) as client:
            assert client.call("CONFIG", "SET", "requirepass", "secret") == b"OK"
            assert error_of(s3(development).list_buckets) == "InvalidAccessKeyId"
            assert client.pipeline([("AUTH", "secret"), ("CONFIG", "SET", "requirepass", "")]) == [b"OK"] * 2
    server.start()
    assert server.call("BLOB", "BUCKETS") == [b"box"]
    for key in TEST_KEYS:
        assert error_of(s3_client(server.s3_port, key, key).list_buckets) == "InvalidAccessKeyId"


@pytest.mark.long
def test_credentials_do_not_excuse_a_foreign_name_or_page():
    with dev("--s3-buckets", "box", "--s3-cors-origins", "http://localhost:3000") as server:
        for service, path, login in [("http", "/v1/keys", "default:any"), ("management", "/api/vhosts", "guest:guest")]:
            for host, status in [("localhost", 200), ("shop.example", 403)]:
                assert request(server, service, "GET", path, host=host, authorization=basic(login)).status == status

        def presigned(host: str, method: str, **headers: str) -> int:
            place = f"{host}:{server.info['s3_port']}"
            signer = s3_client(server.info["s3_port"], "testing", "testing", host)
            url = signer.generate_presigned_url(f"{method.lower()}_object", {"Bucket": "box", "Key": "a"})
            return request(server, "s3", method, url.removeprefix(f"http://{place}"), host=place, **headers).status

        assert [presigned(host, "PUT") for host in ("localhost", "shop.example")] == [200, 403]
        assert [presigned(host, "GET") for host in ("localhost", "shop.example")] == [200, 403]
        assert presigned("localhost", "PUT", origin="http://localhost:3000") == 200
        assert presigned("localhost", "PUT", origin="https://shop.example") == 403
        assert presigned("localhost", "GET", sec_fetch_site="cross-site") == 200, "an image in a page"


def test_it_opens_only_its_own_directories(tmp_path, start_server: StartServer):
    real = start_server()
    real.stop()
    before = sorted(real.dir.rglob("*"))
    refused = run_larder("dev", "--free-ports", "--data-dir", real.dir, "--", "true")
    assert refused.returncode == USAGE and "did not create it" in refused.stderr
    assert sorted(real.dir.rglob("*")) == before

    own = tmp_path / "new/data"
    with dev("--data-dir", own) as server:
        assert server.call("SET", "key", "value") == b"OK"
        assert run_larder("dev", "--free-ports", "--data-dir", own, "--", "true").returncode == LOCKED
    with dev("--data-dir", own) as server:
        assert server.call("GET", "key") == b"value"
    refused = run_larder("dev", "--free-ports", "--data-dir", own, "--nodes", 3, "--", "true")
    assert refused.returncode == USAGE and "--nodes 1" in refused.stderr

    served = start_server(start=False)
    assert run_larder("dev", "--free-ports", "--data-dir", served.dir, "--nodes", 3, "--port", 65535).returncode != 0
    assert run_larder("dev", "--free-ports", "--data-dir", served.dir, "--nodes", 1, "--", "true").returncode == 0
    served.start()
    served.stop()
    assert "did not create it" in run_larder("dev", "--free-ports", "--data-dir", served.dir, "--", "true").stderr


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (["--bind", "*"], "--allow-unprotected"),
        (["--requirepass", "secret"], "--requirepass"),
        (["--maxmemory", "much"], "maxmemory"),
        (["--port", 0], "--port"),
        (["--nodes", 0], "--nodes"),
    ],
)
def test_invalid_flags_leave_nothing(tmp_path, flags: list[object], reason: str):
    refused = run_larder("dev", "--free-ports", *flags, "--", "true", env={"TMPDIR": str(tmp_path)})
    assert refused.returncode == USAGE and reason in refused.stderr
    assert list(tmp_path.iterdir()) == []


def test_a_port_in_use_is_reported_with_the_remedy():
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        refused = run_larder("dev", "--free-ports", "--http-port", taken.getsockname()[1], "--", "true")
    assert refused.returncode == ADDRESS_UNAVAILABLE
    assert "--http-port" in refused.stderr and "--free-ports" in refused.stderr


def test_a_command_gets_the_variables_and_decides_the_status(tmp_path):
    script = '"$0" cli SET key value && "$0" cli -u "$REDIS_URL" GET key && echo "$AWS_ACCESS_KEY_ID" && exit 42'
    done = run_larder("dev", "--free-ports", "--", "/bin/sh", "-c", script, LARDER, env={"TMPDIR": str(tmp_path)})
    assert (done.returncode, done.stdout, done.stderr) == (42, "OK\nvalue\nminioadmin\n", "")
    assert list(tmp_path.iterdir()) == []


# A developer's own AWS setup. No key in it is real.
OWN_AWS = {"AWS_PROFILE": "work", "AWS_SESSION_TOKEN": "own", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true"}
# The module creates a client before the fixture runs, as an application's module may when it is imported.
FIXTURE_TEST = """
import os, boto3, pytest
boto3.client("s3")

def test_the_fixture(larder):
    assert not {"AWS_PROFILE", "AWS_SESSION_TOKEN"} & set(os.environ)
    client = boto3.client("s3")
    assert client.meta.endpoint_url == larder.s3_url
    assert client.list_buckets()["Buckets"] == []

def test_afterwards():
    assert os.environ["AWS_PROFILE"] == "work"
    assert boto3.DEFAULT_SESSION.get_credentials().access_key == "own"
"""


def test_a_command_gets_no_variable_that_would_override_the_test_key():
    def kept(*flags: object) -> set[str]:
        done = run_larder("dev", "--free-ports", *flags, "--", "/usr/bin/env", env=OWN_AWS)
        return {line.partition("=")[0] for line in done.stdout.splitlines()} & set(OWN_AWS)

    assert (kept(), kept("--s3-port", 0)) == (set(), set(OWN_AWS))


@pytest.mark.long
def test_the_fixture_takes_precedence_over_a_profile(tmp_path):
    (tmp_path / "credentials").write_text("[work]\naws_access_key_id = own\naws_secret_access_key = own\n")
    (tmp_path / "test_it.py").write_text(FIXTURE_TEST)
    conftest = f"import larder_server\nlarder_server.program = lambda: {str(LARDER.resolve())!r}\n"
    (tmp_path / "conftest.py").write_text(conftest)
    env = OWN_AWS | {"AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"), "AWS_EC2_METADATA_DISABLED": "true"}
    env |= {"PYTHONPATH": str(ROOT / "packaging/python"), "PYTHONDONTWRITEBYTECODE": "1"}
    done = run_program(sys.executable, "-m", "pytest", "-p", "larder_server.pytest_plugin", cwd=tmp_path, env=env)
    assert "2 passed" in done.stdout


def test_the_refusal_of_a_foreign_key_names_the_cause():
    with dev() as server:
        with pytest.raises(ClientError, match=r"InvalidAccessKeyId.*AWS_PROFILE.*minioadmin"):
            s3(server, "own").list_buckets()
        manual = (ROOT / "docs/development.md").read_text()
        assert [name for name in server.info["unset_env"] if f"`{name}`" not in manual] == []


@pytest.mark.long
def test_nodes_have_the_numbers_of_cluster_status(tmp_path):
    def printed_numbers() -> list[int]:
        command = [LARDER, "dev", "--free-ports", "--nodes", "5", "--data-dir", tmp_path]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            try:
                text = "".join(itertools.takewhile(lambda line: "Ready" not in line, process.stdout))
                nodes = re.findall(r"Node (\d+), process (\d+)\n +Redis +\S+:(\d+)", text)
                status = run_larder("cluster", "status", "-p", nodes[0][2]).stdout
                members = re.findall(r"(?m)^(\d+) .*? 127\.0\.0\.1:(\d+)", status)
                assert sorted(members) == sorted((number, port) for number, _, port in nodes)
                os.kill(int(nodes[0][1]), signal.SIGKILL)
                assert f"node {nodes[0][0]} has ended" in next(line for line in process.stderr if "has ended" in line)
                return [int(number) for number, _, _ in nodes]
            finally:
                process.terminate()

    assert printed_numbers() == [1, 2, 3, 4, 5]
    # An earlier release has numbered the members in any order.
    for source, target in [("1", "spare"), ("2", "1"), ("spare", "2")]:
        (tmp_path / source).rename(tmp_path / target)
    assert printed_numbers() == [2, 1, 3, 4, 5]


@pytest.mark.long
@pytest.mark.netns
def test_the_usual_ports_are_the_defaults():
    """The network namespace of this test has no other servers."""
    with subprocess.Popen([LARDER, "dev"], stdout=subprocess.PIPE, text=True) as process:
        first = process.stdout.readline()
        pong = run_larder("cli", "PING").stdout
        process.terminate()
        text = first + process.stdout.read()
    assert re.findall(r"127\.0\.0\.1:(\d+)", text) == ["6379", "8080", "5672", "15672", "9000"]
    assert pong == "PONG\n" and "minioadmin" in text and "guest:guest" in text and "Ready to accept connections" in text


def test_env_prints_a_dotenv_file():
    with subprocess.Popen([LARDER, "dev", "--free-ports", "--env"], stdout=subprocess.PIPE, text=True) as process:
        first = process.stdout.readline()
        process.terminate()
        variables = dict(line.split("=") for line in (first + process.stdout.read()).splitlines())
    assert variables["REDIS_URL"] == f"redis://127.0.0.1:{variables['LARDER_PORT']}"
    manual = (ROOT / "docs/development.md").read_text()
    assert [name for name in variables if f"`{name}`" not in manual] == []


@pytest.mark.long
def test_it_ends_with_the_watched_process(tmp_path):
    with (
        subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as watched,
        dev("--exit-with", watched.pid, env={"TMPDIR": tmp_path}) as server,
    ):
        # Nobody waits for it, so it stays a zombie.
        watched.kill()
        wait_for_end(*server.pids())
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_after_kill_9_the_node_ends_and_the_next_start_cleans_up(tmp_path):
    kept, env = tmp_path / "larder-dev-kept", {"TMPDIR": tmp_path}
    with dev("--data-dir", kept):
        pass
    with dev(env=env) as running, dev(env=env) as killed:
        killed.process.kill()
        wait_for_end(*killed.pids())
        copy = shutil.copytree(killed.info["data_dir"], killed.info["data_dir"] + ".saved")
        with dev(env=env):
            wait_until(lambda: not os.path.exists(killed.info["data_dir"]), "the abandoned directory is removed")
        assert running.call("SET", "key", "value") == b"OK"
        assert sorted(map(str, tmp_path.iterdir())) == sorted([str(kept), copy, running.info["data_dir"]])


def test_the_demo_fills_every_page_of_the_console():
    with dev("--demo") as server:
        keys = server.call("KEYS", "*")
        types = {server.call("TYPE", key) for key in {key.partition(b":")[0]: key for key in keys}.values()}
        assert {b"string", b"hash", b"list", b"set", b"zset", b"stream", b"queue"} <= types
        statistics = json.loads(run_larder("cli", "-p", server.info["redis_port"], "--json", "QSTAT", "mail").stdout)
        assert [statistics[state] for state in ("len", "leased", "delayed", "dead")] == [2, 1, 1, 1]
        assert "shop.events" in {one["source"] for one in request(server, "management", "GET", "/api/bindings").json()}
        assert s3(server).get_object(Bucket="receipts", Key="2026/119.txt")["Body"].read().startswith(b"Order 119")


def test_a_reset_restores_the_state_after_the_start(tmp_path, capfd):
    definitions = tmp_path / "definitions.json"
    definitions.write_text(json.dumps({"queues": [{"vhost": "/", "name": "given", "durable": True}]}))
    with dev("--demo", "--s3-buckets", "box", "--amqp-definitions", definitions) as server:
        client = s3(server)
        client.put_object(Bucket="box", Key="large", Body=os.urandom(200_000))
        client.create_multipart_upload(Bucket="box", Key="unfinished")
        assert request(server, "management", "PUT", "/api/vhosts/shop").status == 201
        assert request(server, "management", "PUT", "/api/queues/shop/named", b"{}").status == 201
        policy = json.dumps({"pattern": "", "definition": {"max-length": 1}}).encode()
        assert request(server, "management", "PUT", "/api/policies/%2F/short", policy).status == 201
        with (
            Connection(server.info["redis_port"]) as redis,
            pika.BlockingConnection(pika.URLParameters(server.info["amqp_url"])) as amqp,
        ):
            redis.pipeline([("BLOB", "PUT", "assets", number, "x") for number in range(1100)])
            assert redis.pipeline([("SELECT", 5), ("SET", "key", "value")]) == [b"OK"] * 2
            channel = amqp.channel()
            channel.confirm_delivery()
            channel.queue_declare("", exclusive=True)
            channel.queue_bind("given", "amq.topic", "#")
            channel.basic_publish("", "given", b"message")

            assert request(server, "http", "GET", "/dev/reset").status == 405
            assert request(server, "http", "POST", "/dev/reset", origin="https://shop.example").status == 403
            assert server.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@admin") == b"OK"
            assert request(server, "http", "POST", "/dev/reset", authorization=basic("app:secret")).status == 403
            assert request(server, "http", "POST", "/dev/reset").status == 204

            assert (redis.call("DBSIZE"), server.call("KEYS", "*")) == (0, [])
            assert channel.queue_declare("given", passive=True).method.message_count == 0
            channel.exchange_declare("shop.events", "fanout")
        left = request(server, "management", "GET", "/api/definitions").json()
        assert ([queue["name"] for queue in left["queues"]], left["bindings"], left["policies"]) == (["given"], [], [])
        assert [bucket["Name"] for bucket in client.list_buckets()["Buckets"]] == ["box"]
        assert client.list_objects_v2(Bucket="box")["KeyCount"] == 0
        assert "Uploads" not in client.list_multipart_uploads(Bucket="box")
    assert "larder restore" not in capfd.readouterr().err


def test_serve_has_no_reset(server: Server):
    assert server.call("SET", "key", "value") == b"OK"
    assert server.http().request("POST", "/dev/reset").status == 404
    assert server.call("DBSIZE") == 1


@pytest.mark.long
def test_a_cluster_survives_a_node_and_starts_again(tmp_path):
    with dev("--nodes", 3, "--data-dir", tmp_path) as cluster:
        for node in range(3):
            wait_until(lambda node=node: cluster.call("SET", node, "kept", node=node) == b"OK", ignore=OSError)
        os.kill(cluster.pids()[3], signal.SIGKILL)
        assert cluster.call("SET", "later", "kept") == b"OK", "the others continue"
        assert cluster.interrupt() == 0
    assert all(map(has_ended, cluster.pids()))
    with dev("--data-dir", tmp_path) as cluster:
        wait_until(lambda: cluster.call("MGET", 0, 1, 2, "later", node=2) == [b"kept"] * 4, ignore=OSError)
        for node in cluster.info["nodes"]:
            follower = s3_client(node["s3_port"], "testing", "testing")
            wait_until(follower.list_buckets, "every node accepts the test keys", ignore=Exception)
            assert cluster.call("SET", "key", "value") == b"OK"
            with contextlib.closing(Http(node["http_port"])) as client:
                wait_until(lambda: client.request("POST", "/dev/reset").status == 204, "it resets", ignore=OSError)
            assert cluster.call("DBSIZE") == 0


@pytest.mark.long
@pytest.mark.netns
def test_the_script_starts_a_stopped_cluster(tmp_path):
    """In its network namespace, no other process takes the ports of the stopped nodes."""

    def script(*words: object, status: int = 0) -> list[int]:
        variables = os.environ | {"LARDER": str(LARDER.resolve())}
        done = run_program(ROOT / "scripts/cluster.sh", *words, "--dir", tmp_path, env=variables, status=status)
        return [int(port) for port in re.findall(r"resp=(\d+)", done.stdout)]

    def call(port: int, *args: object):
        with Connection(port) as connection:
            return connection.call(*args)

    def kill_all() -> None:
        pids = [int(path.read_text()) for path in tmp_path.glob("*/pid")]
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in pids), "the nodes are gone")

    try:
        ports = script("start", 2)
        wait_until(lambda: call(ports[0], "SET", "key", "kept") == b"OK", ignore=OSError)
        script("start", 2, status=USAGE)
        script("stop")
        script("start", 2, "--maxmemory", "1gb", status=USAGE)
        assert script("start", 2) == ports
        kill_all()
        assert script("restart", 2) == ports
        wait_until(lambda: call(ports[1], "GET", "key") == b"kept", ignore=OSError)
    finally:
        kill_all()


@pytest.mark.long
@pytest.mark.netns
def test_the_script_waits_until_its_probes_have_released_the_ports(tmp_path):
    """Python chooses the ports. Here it prints them a second before it exits, as it can on a busy machine."""
    (tmp_path / "sitecustomize.py").write_text("import atexit, time\natexit.register(time.sleep, 1)\n")
    variables = os.environ | {"LARDER": str(LARDER.resolve()), "PYTHONPATH": str(tmp_path), "PYTHONUNBUFFERED": "1"}
    script = ROOT / "scripts/cluster.sh"
    try:
        assert "node=1" in run_program(script, "start", 1, "--dir", tmp_path, env=variables).stdout
    finally:
        run_program(script, "stop", "--dir", tmp_path, env=variables)
