"""What setups for the images of Redis, RabbitMQ and MinIO expect of a container."""

import json
import os

import pytest

from tests.harness import ROOT, Server, ServerDied, StartServer, free_port, wait_until
from tests.harness.broker import Broker, open_channel
from tests.harness.health import QUIET_DISK, doctor, findings, wait_for_finding
from tests.harness.programs import run_program

DEFINITIONS = ROOT / "tests/amqp/definitions.json"
VARIABLES = {"REDIS_PASSWORD": "hunter2", "RABBITMQ_DEFAULT_USER": "ann", "RABBITMQ_DEFAULT_PASS": "hunter2"}
VARIABLES |= {"MINIO_ROOT_USER": "root", "MINIO_ROOT_PASSWORD": "hunter2!"}
USAGE, UNAVAILABLE = 64, 69


def test_passwords_that_leave_the_server_open_are_reported(start_server: StartServer):
    server = start_server(QUIET_DISK, "--allow-unprotected=yes", amqp=True, s3=True, http=True, env=VARIABLES)
    wait_for_finding(server, "password-ineffective")
    report = doctor(server)
    for text in (server.log(), report.stdout):
        assert all(name in text for name in ("REDIS_PASSWORD", "RABBITMQ_DEFAULT_USER", "MINIO_ROOT_USER")), text
        assert "LARDER_REQUIREPASS" in text and "hunter2" not in text
    assert report.returncode == 0, "a health check that has passed so far must not fail"

    local = start_server(amqp=True, http=True, env=VARIABLES)
    assert "RABBITMQ" not in wait_for_finding(local, "password-ineffective")["summary"] and "only AMQP" in local.log()

    protected = start_server(amqp=True, s3=True, http=True, env=VARIABLES, password="secret")
    assert "need no password" not in protected.log() and "password-ineffective" not in findings(protected)


def test_the_log_has_the_lines_that_testcontainers_waits_for(start_server: StartServer):
    plain, broker = start_server(), start_server(amqp=True)
    wait_until(lambda: "Server startup complete" in broker.log() and "Ready to accept connections" in plain.log())
    assert plain.log().count("Ready to accept connections") == 1 and "Server startup complete" not in plain.log()


def publish_as_imported_user(server: Server) -> bool:
    with open_channel(server, "shop", "shop:shop-secret") as channel:
        channel.basic_publish("events", "order.new", b"body", mandatory=True)
    return True


def test_definitions_are_imported_before_clients_connect(start_server: StartServer):
    broker = start_server("--amqp-definitions", DEFINITIONS, kind=Broker)
    assert publish_as_imported_user(broker)
    keys = {key: broker.call("QLEN", key) for key in broker.call("KEYS", "*")}
    assert "definitions: not imported" in broker.log() and 1 in keys.values()
    broker.restart(kill=True)
    assert {key: broker.call("QLEN", key) for key in keys} == keys


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (None, "No such file"),
        ("{", "not valid JSON.*line 1.*export_definitions"),
        (json.dumps({"queues": "all"}), "queues"),
    ],
)
def test_unusable_definitions_stop_the_start(start_server: StartServer, tmp_path, text: str | None, reason: str):
    if text:
        (tmp_path / "definitions.json").write_text(text)
    with pytest.raises(ServerDied, match=rf"(?s)exit status 2.*`amqp-definitions`: cannot use.*json: .*{reason}"):
        start_server("--amqp-definitions", tmp_path / "definitions.json")


def test_a_member_imports_definitions_and_announces_a_mapped_port(start_server: StartServer):
    first, second = free_port(), free_port()
    flags = ["--cluster-enabled=yes --cluster-announce-port", first, "--amqp-definitions", DEFINITIONS]
    member = start_server(*flags, amqp=True, ports=["cluster"])

    def announced() -> list[int]:
        return [
            member.call("CLUSTER", "SLOTS")[0][2][1],
            int(member.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "larder")[1]),
        ]

    wait_until(lambda: publish_as_imported_user(member), "the definitions are imported", ignore=Exception)
    assert announced() == [first] * 2
    assert member.call("CONFIG", "SET", "cluster-announce-port", second) == b"OK"
    wait_until(lambda: announced() == [second] * 2, "the new port is announced")


@pytest.mark.long
def test_the_health_checks_of_rabbitmq(start_server: StartServer):
    server = start_server(amqp=True, admin=True)
    variables = {"LARDER_ADMIN_PORT": str(server.admin_port), "LARDER_AMQP_PORT": str(server.amqp_port)}

    def check(line: str, status: int = 0, **more: str) -> str:
        env = {"PATH": os.environ["PATH"]} | variables | more
        return run_program(ROOT / "packaging/rabbitmq-diagnostics", *line.split(), status=status, env=env).stdout

    assert (check("-q ping"), check("--timeout 5 check_running")) == ("", "check_running succeeded\n")
    for line in ("status", "await_startup", "check_port_connectivity", "check_alarms", "check_virtual_hosts"):
        check(line)
    check(f"check_port_listener {server.amqp_port}")
    check("check_port_connectivity", UNAVAILABLE, LARDER_AMQP_PORT=str(free_port()))
    check("add_user ann secret", USAGE)

    assert server.call("SET", "key", "value") == b"OK"
    assert server.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1) == b"OK"
    wait_until(lambda: check("check_local_alarms", UNAVAILABLE) == "", "the alarm is reported", ignore=AssertionError)
    check("ping")
    server.kill()
    check("ping", UNAVAILABLE)
