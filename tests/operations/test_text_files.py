"""Every text file that an operator provides may have a byte-order mark, or be UTF-16."""

import contextlib
import json

import pytest

from tests.harness import Authority, Http, StartServer, free_port, run_larder, wait_until
from tests.harness.programs import run_program
from tests.harness.s3_server import KEY, SECRET, S3Server
from tests.harness.text_files import SAVED

pytestmark = pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)


def test_joined_configuration_and_acl_files(start_server: StartServer, tmp_path, save):
    conf, users, password = tmp_path / "redis.conf", tmp_path / "users.acl", tmp_path / "password"
    conf.write_bytes(save("slowlog-max-len 7\n") + save(f"aclfile {users}\n"))
    users.write_bytes(save("user ann on >käse +@all\n") + save("user bob on >jam +@all\n"))
    password.write_bytes(save("käse\n"))
    server = start_server("--config", conf)
    assert server.call("CONFIG", "GET", "slowlog-max-len")[1] == b"7"
    assert server.call("ACL", "USERS") == [b"ann", b"bob", b"default"]
    env = {"LARDER_REQUIREPASS_FILE": str(password)}
    assert run_larder("cli", "-p", server.port, "--user", "ann", "ACL", "WHOAMI", env=env).stdout == "ann\n"


def test_amqp_definitions(start_server: StartServer, tmp_path, save):
    file, queues = tmp_path / "definitions.json", [{"vhost": "/", "name": "käse", "durable": True}]
    file.write_bytes(save(json.dumps({"queues": queues}, indent=2, ensure_ascii=False)))
    server = start_server("--amqp-definitions", file, amqp=True, ports=["amqp-http"])

    def names() -> list[str]:
        with contextlib.closing(Http(server.ports["amqp-http"])) as client:
            return [queue["name"] for queue in client.request("GET", "/api/queues").json()]

    wait_until(lambda: names() == ["käse"], "the queue is declared")


@pytest.mark.long
def test_json_imports(start_server: StartServer, tmp_path, save):
    def line(key: str, kind: str, value: object) -> str:
        return json.dumps({"db": 0, "key": key, "type": kind, "value": value}, ensure_ascii=False) + "\n"

    # A line of several megabytes is read twice, the second time by its offsets.
    elements = [f"{number}ä".ljust(50_000, "x") for number in range(50)]
    file, server = tmp_path / "keys.jsonl", start_server(start=False)
    file.write_bytes(save("\n" + line("käse", "string", "🍯")) + save(line("long", "list", elements)) + save(""))
    done = run_larder("import", file, "--data-dir", server.dir)
    assert done.returncode == 0, done
    server.start()
    assert server.call("GET", "käse") == "🍯".encode()
    assert server.call("LRANGE", "long", 0, -1) == [element.encode() for element in elements]


def test_hustdb_exports(start_server: StartServer, tmp_path, save):
    file, server = tmp_path / "db.kv.data", start_server(start=False)
    file.write_bytes(save('{"key":"aw==","val":"dg==","ver":3}\n'))
    done = run_larder("import", file, "--data-dir", server.dir)
    assert done.returncode == 0 and "keys 1" in done.stdout, done


def test_the_table_and_the_key_of_hustdb(start_server: StartServer, tmp_path, save):
    table, key, hosts = tmp_path / "table.json", tmp_path / "key.pem", [f"127.0.0.1:{free_port()}" for _ in range(2)]
    contents = {"table": [{"item": {"key": [0, 1024], "val": hosts}}]}
    table.write_bytes(save(json.dumps(contents)))
    private = run_program("openssl", "genrsa", 1024).stdout
    key.write_bytes(save(run_program("openssl", "rsa", "-pubout", input=private).stdout))
    server = start_server("--hustdb-ha-table", table, "--hustdb-ha-key", key, ports=["hustdb-ha"], http=True)
    with contextlib.closing(Http(server.ports["hustdb-ha"])) as client:
        assert client.request("GET", "/get_table").json() == contents
        assert len(client.request("POST", "/set_table").body) == 128


def test_the_ca_bundle_of_backups(start_server: StartServer, tmp_path, save):
    authority, bundle = Authority(tmp_path / "ca", "ca"), tmp_path / "bundle.pem"
    bundle.write_bytes(save(authority.certificate.read_text()))
    certificate, key = authority.sign("vault")
    tls = ("--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients no")
    vault = start_server(*tls, kind=S3Server, ports=["s3-tls"])
    vault.client().create_bucket(Bucket="vault")
    env = {"AWS_ENDPOINT_URL": f"https://127.0.0.1:{vault.ports['s3-tls']}", "AWS_CA_BUNDLE": str(bundle)}
    env |= {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
    assert start_server(env=env).call("BACKUP", "s3://vault")[0] == b"folder"
