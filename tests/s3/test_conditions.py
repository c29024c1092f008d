"""The conditions aws:SourceIp and aws:SecureTransport, on each protocol and through each node."""

import contextlib
import socket
import ssl

import pytest

from tests.harness import Cluster, Connection, wait_until
from tests.harness.buckets import configure, policy, statement
from tests.harness.certificates import Authority
from tests.harness.http import Http
from tests.harness.s3_server import S3Server

LARGE = b"x" * (1 << 20)
PORTS = {"s3": True, "http": True, "ports": ["tls", "http-tls", "s3-tls"]}


@pytest.fixture(scope="module", params=["single", pytest.param("cluster", marks=pytest.mark.long)])
def setup(request, tmp_path_factory):
    authority = Authority(tmp_path_factory.mktemp("tls") / "ca", "ca")
    certificate, key = authority.sign("server")
    flags = f"--tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no"
    tls = ssl.create_default_context(cafile=authority.certificate)
    if request.param == "single":
        with S3Server(flags, ports=PORTS["ports"]) as server:
            server.start()
            yield [server], tls
    else:
        with Cluster(flags, **PORTS) as cluster:
            yield cluster.nodes, tls


def outcomes(node, tls, source, bucket):
    """Returns whether a client at this address can read and write. All protocols must agree."""
    found = {}
    for port, path in (("s3", f"/{bucket}/a"), ("http", f"/v1/blobs/{bucket}/a")):
        with contextlib.closing(Http(node.ports[f"{port}-tls" if tls else port], tls)) as client:
            client.connection.source_address = (source, 0)
            found[port, "GET"] = client.request("GET", path).status != 403
            for body in (b"x", LARGE):
                found[port, len(body)] = upload(client, path, body) != 403
            if port == "http":
                # A follower forwards the connection of a resumable upload.
                begun = client.request("POST", path)
                part = f"{path}?upload={begun.json().get('upload')}"
                found[port, "part"] = begun.status != 403 and upload(client, part, b"x") < 300
    with Connection(node.port) as client:
        client.socket.close()
        client.socket = socket.create_connection((node.host, node.ports["tls"] if tls else node.port), 60, (source, 0))
        client.socket = tls.wrap_socket(client.socket, server_hostname="localhost") if tls else client.socket
        get, put = ("BLOB", "GET", bucket, "a"), ("BLOB", "PUT", bucket, "a", LARGE)
        script = ("EVAL", "return redis.call('BLOB', 'HEAD', ARGV[1], 'a')", 0, bucket)
        for index, commands in enumerate([[get], [put], [script], [("MULTI",), put, ("EXEC",)], [("RESET",), get]]):
            found["resp", index] = "denies this" not in str(client.pipeline(commands)[-1])[:200]
    assert len(set(found.values())) == 1, found
    return found.popitem()[1]


def upload(client, path, body):
    """The server may close a connection whose upload it has refused."""
    try:
        return client.request("PUT", path, body).status
    except ConnectionError:
        return 403
    finally:
        client.connection.close()


def deny(nodes, bucket, condition):
    wait_until(lambda: nodes[0].call("BLOB", "CREATE", bucket) == b"OK", ignore=(OSError,))
    nodes[0].call("BLOB", "PUT", bucket, "a", "x")
    configure(nodes[0], bucket, "POLICY", policy(statement("Deny", "*", "*", f"{bucket}/*", Condition=condition)))


def test_a_policy_can_require_tls(setup):
    nodes, tls = setup
    deny(nodes, "secure", {"Bool": {"aws:SecureTransport": "false"}})
    for node in nodes:
        assert [outcomes(node, context, "127.0.0.1", "secure") for context in (tls, None)] == [True, False]


@pytest.mark.parametrize("operator", ["IpAddress", "NotIpAddress"])
def test_a_policy_can_test_the_address_of_the_client(setup, operator):
    nodes, _ = setup
    deny(nodes, operator.lower(), {operator: {"aws:SourceIp": ["::1", "127.0.0.8/30"]}})
    for node in nodes:
        found = [outcomes(node, None, source, operator.lower()) for source in ("127.0.0.9", "127.0.0.1")]
        assert found == [operator == "NotIpAddress", operator == "IpAddress"]
