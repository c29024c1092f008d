"""What the setup files of MinIO rely on: the root key, buckets at startup, health checks and server-wide CORS."""

import contextlib
import json
import os
import ssl

import pytest

from tests.harness import ROOT, Authority, Http, free_port, run_larder, wait_until
from tests.harness.buckets import configure, notification, take_events
from tests.harness.programs import run_program
from tests.harness.s3_requests import contents, error_of, presign, send, send_form, send_signed, url_of
from tests.harness.s3_server import KEY, SECRET, RootKeyServer, S3Server, s3_client

CHECKS = ("live", "ready", "cluster", "cluster/read")
MINIOADMIN = {"MINIO_ROOT_USER": "minioadmin", "MINIO_ROOT_PASSWORD": "minioadmin"}
PAGE = {"Origin": "https://app.example.com"}
PREFLIGHT = PAGE | {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "content-type,x-amz-acl"}


@pytest.fixture(scope="module")
def shared():
    variables = {"MINIO_API_CORS_ALLOW_ORIGIN": "https://*.example.com,http://other", "MINIO_DOMAIN": "minio"}
    with RootKeyServer("--s3-buckets box,minio,ruled", env=variables) as server:
        server.start()
        server.client().put_object(Bucket="box", Key="a", Body=b"private")
        yield server


def health(port, check, tls=None):
    with contextlib.closing(Http(port, tls)) as client:
        return client.request("GET", f"/minio/health/{check}").status


def settings_with(variables, *flags):
    """Runs `larder config` with only these variables."""
    return run_larder("config", *flags, env=variables)


def test_unsigned_requests_get_only_what_is_public(shared):
    s3 = shared.client()
    for method, path in (("GET", "/box"), ("GET", "/box/a"), ("PUT", "/box/b"), ("DELETE", "/box/a"), ("PUT", "/new")):
        assert send(shared, method, path).status == 403, (method, path)
    assert send_form(shared, "/box", {"key": "b"}).status == 403
    assert b"box" not in send(shared, "GET", "/").body
    assert contents(s3, "box") == {"a": b"private"}
    s3.put_object(Bucket="ruled", Key="open", Body=b"public", ACL="public-read")
    assert send(shared, "GET", "/ruled/open").body == b"public"
    assert send(shared, "GET", presign(shared, "GET", "/box/a")).body == b"private"
    assert error_of(shared.client(secret="another-secret").list_buckets) == "SignatureDoesNotMatch"
    assert error_of(shared.client(key=KEY.lower()).list_buckets) == "InvalidAccessKeyId"
    assert "protects only the S3 port" in shared.log() and SECRET not in shared.log()


def test_the_root_key_does_not_depend_on_users(start_server):
    server = start_server("--users", "'default off\nann on >pw ~ann-* +@all'", kind=RootKeyServer, env=MINIOADMIN)
    with server.connect("ann", "pw") as ann:
        assert ann.call("BLOB", "CREATE", "ann-box", "owner", "ann") == b"OK"
        assert b"WRONGPASS" in str(ann.call("AUTH", "minioadmin", "minioadmin")).encode()
    s3 = server.client("minioadmin", "minioadmin")
    s3.create_bucket(Bucket="ann-box")
    s3.put_object(Bucket="ann-box", Key="a", Body=b"x")
    # The key is not stored, so a restart replaces it.
    server.env["MINIO_ROOT_PASSWORD"] = "another secret"
    server.restart()
    assert error_of(server.client("minioadmin", "minioadmin").list_buckets) == "SignatureDoesNotMatch"
    assert contents(server.client("minioadmin", "another secret"), "ann-box") == {"a": b"x"}


def test_a_lowercase_access_key_can_be_imported(shared):
    assert shared.call("ACL", "SETUSER", "app", "on", "+@blob", "%R~box/*") == b"OK"
    # It has the name of a bucket.
    assert shared.call("ACCESSKEY", "ADD", "app", "box", "app-secret") == [b"box", b"app-secret"]
    assert shared.call("ACCESSKEY", "GET", "box") == [b"app", b"app-secret"]
    assert [row[0] for row in shared.call("ACCESSKEY", "LIST")] == [b"box"]
    s3 = shared.client("box", "app-secret")
    assert contents(s3, "box") == {"a": b"private"}
    assert error_of(s3.put_object, Bucket="box", Key="b") == "AccessDenied"
    assert shared.call("ACCESSKEY", "DEL", "box") == 1
    assert error_of(s3.list_objects_v2, Bucket="box") == "InvalidAccessKeyId"


def test_the_sources_of_the_root_key(tmp_path):
    (tmp_path / "user").write_text("from-file\n")
    older = {"MINIO_ACCESS_KEY": "older", "MINIO_SECRET_KEY": "older-secret"}
    for variables, flags, user in (
        (MINIOADMIN, ["--s3-port", 9000], "minioadmin"),
        (MINIOADMIN, [], ""),
        (older, ["--s3-port", 9000], "older"),
        (older | MINIOADMIN, ["--s3-port", 9000], "minioadmin"),
        (MINIOADMIN | {"MINIO_ROOT_USER_FILE": str(tmp_path / "user")}, ["--s3-port", 9000], "from-file"),
        (MINIOADMIN | {"LARDER_S3_ROOT_USER": "own"}, ["--s3-port", 9000], "own"),
    ):
        printed = settings_with(variables, *flags).stdout
        assert f's3-root-user = "{user}"' in printed, variables
        assert 's3-root-password = "minioadmin"' not in printed and "older-secret" not in printed


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"MINIO_ROOT_USER": "minioadmin"}, "also needs `s3-root-password` or MINIO_ROOT_PASSWORD"),
        ({"MINIO_ROOT_PASSWORD": "minioadmin"}, "also needs `s3-root-user` or MINIO_ROOT_USER"),
        (MINIOADMIN | {"MINIO_ROOT_PASSWORD": "short"}, "at least 8 characters"),
        (MINIOADMIN | {"MINIO_ROOT_USER": "a/b"}, "without spaces, slashes"),
        (MINIOADMIN | {"MINIO_ROOT_PASSWORD_FILE": "/no/such/file"}, "cannot read /no/such/file"),
        ({"MINIO_DEFAULT_BUCKETS": "good,Bad"}, "'Bad' is not a bucket name"),
        ({"MINIO_DEFAULT_BUCKETS": "good:open"}, "'open' is not one of"),
        ({"MINIO_API_CORS_ALLOW_ORIGIN": "example.com"}, "is not an origin"),
    ],
)
def test_invalid_variables_are_refused(variables, message):
    done = settings_with(variables, "--s3-port", 9000)
    assert (done.returncode, message in done.stderr) == (2, True), done.stderr


def test_buckets_are_created_at_startup_and_then_left_alone(start_server):
    server = start_server(kind=RootKeyServer, env={"MINIO_DEFAULT_BUCKETS": "one;two.example:none"})
    s3 = server.client()
    s3.put_object(Bucket="one", Key="a", Body=b"x")
    s3.put_bucket_acl(Bucket="one", ACL="public-read")
    s3.delete_bucket(Bucket="two.example")
    assert error_of(s3.head_bucket, Bucket="two.example") == "404"
    server.flags += ["--maxmemory", "1"]
    server.restart(kill=True)
    # No S3 request is needed, and the memory limit does not apply.
    wait_until(lambda: server.call("BLOB", "BUCKETS") == [b"one", b"two.example"], "both buckets exist")
    assert b"<Key>a</Key>" in send(server, "GET", "/one").body


def test_startup_buckets_can_allow_anonymous_access(start_server):
    server = start_server("--s3-buckets down:download,upl:upload,pub:public,non:none", kind=RootKeyServer)
    s3, steps = server.client(), (("GET", ""), ("GET", "/a"), ("PUT", "/b"), ("DELETE", "/b"), ("DELETE", "?policy"))
    for bucket, statuses in (
        ("down", [200, 200, 403, 403, 403]),
        ("upl", [403, 403, 200, 204, 403]),
        ("pub", [200, 200, 200, 204, 403]),
        ("non", [403] * 5),
    ):
        s3.put_object(Bucket=bucket, Key="a", Body=b"x")
        assert [send(server, method, f"/{bucket}{path}").status for method, path in steps] == statuses, bucket
    s3.delete_bucket_policy(Bucket="pub")
    server.restart()
    assert [send(server, "GET", f"/{bucket}/a").status for bucket in ("down", "pub")] == [200, 403]


def test_no_policy_restricts_the_root_key(shared):
    s3, resources = shared.client(), ["arn:aws:s3:::denied", "arn:aws:s3:::denied/*"]
    s3.create_bucket(Bucket="denied")
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": resources}
    s3.put_bucket_policy(Bucket="denied", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    s3.put_object(Bucket="denied", Key="a", Body=b"x")
    assert contents(s3, "denied") == {"a": b"x"}
    assert "NOPERM" in str(shared.call("BLOB", "GET", "denied", "a"))


def test_events_do_not_attribute_the_root_key_to_a_user(shared):
    s3 = shared.client()
    s3.create_bucket(Bucket="notified")
    configure(shared, "notified", "NOTIFICATION", {"QueueConfigurations": [notification("changes")]})
    s3.put_object(Bucket="notified", Key="a", Body=b"x")
    shared.call("BLOB", "DEL", "notified", "a")
    assert [event["userIdentity"]["principalId"] for event in take_events(shared, "changes")] == ["root", "default"]


def test_the_data_directory_of_minio_is_refused(start_server):
    server = start_server(kind=RootKeyServer, start=False)
    (server.dir / ".minio.sys").mkdir()
    server.spawn()
    assert (server.wait(), "data directory of MinIO" in server.log()) == (2, True)
    assert [path.name for path in server.dir.iterdir()] == [".minio.sys"]


def test_health_checks(shared):
    for check in CHECKS:
        for method in ("GET", "HEAD"):
            reply = send(shared, method, url_of(shared, f"/minio/health/{check}", "minio"))
            assert (reply.status, reply.body) == (200, b"")
    assert send(shared, "PUT", "/minio/health/live").status == 405
    assert send(shared, "GET", "/minio/health/cluster?maintenance=true").status == 501
    admin = send_signed(shared, "GET", "/minio/admin/v3/top/locks", headers={"User-Agent": "MinIO (linux) madmin-go/3"})
    assert (admin.status, "has only users" in admin.json()["Message"]) == (501, True)


def test_the_check_of_writes_fails_while_they_are_refused(start_server):
    server = start_server("--maxmemory-policy noeviction", s3=True)

    def statuses():
        return [health(server.s3_port, check) for check in CHECKS]

    assert server.call("CONFIG", "SET", "maxmemory", 1) == b"OK"
    wait_until(lambda: str(server.call("BLOB", "CREATE", "box")).startswith("OOM"), "writes are refused")
    assert statuses() == [200, 200, 503, 200]
    assert server.call("CONFIG", "SET", "maxmemory", 0) == b"OK"
    wait_until(lambda: statuses() == [200] * 4, "the check passes again")
    assert server.call("REPLICAOF", "127.0.0.1", free_port(), "REPLACE") == b"OK"
    assert statuses() == [200, 200, 503, 200]


def test_health_checks_hide_no_object(shared):
    for bucket, key in (("minio", "health/live"), ("minio", "admin/v3/info"), ("ruled", "minio/health/live")):
        shared.client().put_object(Bucket=bucket, Key=key, Body=b"object", ACL="public-read")
        assert contents(shared.client(), bucket)[key] == b"object"
    assert send(shared, "GET", url_of(shared, "/minio/health/live", "ruled.minio")).body == b"object"


@pytest.mark.long
def test_the_health_check_of_the_image(shared):
    script, url = ROOT / "packaging/mc-ready", f"http://user:secret@127.0.0.1:{shared.s3_port}/"
    variables = {"PATH": os.environ["PATH"], "MC_HOST_local": url}
    run_program(script, "ready", "local", env=variables)
    assert "only 'mc ready local'" in run_program(script, "mb", "local/box", status=2, env=variables).stderr
    wrong_port = variables | {"MC_HOST_local": f"http://127.0.0.1:{shared.http_port}"}
    run_program(script, "ready", "local", status=22, env=wrong_port)


def test_server_wide_cors(shared):
    for path in ("/box/a", "/missing/a", "/"):
        reply = send(shared, "OPTIONS", path, headers=PREFLIGHT)
        assert (reply.status, reply.headers["access-control-allow-origin"]) == (200, PAGE["Origin"])
        assert "PUT" in reply.headers["access-control-allow-methods"]
        assert reply.headers["access-control-allow-headers"] == "content-type, x-amz-acl"
    reply = send(shared, "GET", presign(shared, "GET", "/box/a"), headers=PAGE)
    assert (reply.body, reply.headers["access-control-allow-credentials"]) == (b"private", "true")
    assert "etag" in reply.headers["access-control-expose-headers"].split(", ")
    refused = send(shared, "GET", "/box/a", headers=PAGE)
    assert (refused.status, refused.headers["access-control-allow-origin"]) == (403, PAGE["Origin"])
    assert send(shared, "OPTIONS", "/box/a", headers=PREFLIGHT | {"Origin": "https://example.org"}).status == 403
    rule = {"AllowedOrigins": [PAGE["Origin"]], "AllowedMethods": ["GET"]}
    shared.client().put_bucket_cors(Bucket="ruled", CORSConfiguration={"CORSRules": [rule]})
    assert send(shared, "OPTIONS", "/ruled/a", headers=PREFLIGHT).status == 403, "the bucket's rules take precedence"


def test_server_wide_cors_does_not_lend_the_default_user(start_server):
    server = start_server("--s3-buckets box", kind=S3Server)
    assert send(server, "OPTIONS", "/box/a", headers=PREFLIGHT).status == 403
    assert server.call("CONFIG", "SET", "s3-cors-origins", "*") == b"OK"
    assert send(server, "OPTIONS", "/box/a", headers=PREFLIGHT).status == 200
    assert send(server, "PUT", "/box/a", b"x", PAGE).status == 403
    assert send(server, "PUT", "/box/a", b"x").status == 200


@pytest.mark.long
@pytest.mark.elections
def test_a_cluster_serves_the_root_key_and_reports_its_quorum(start_cluster, tmp_path):
    authority = Authority(tmp_path / "ca", "ca")
    certificate, key = authority.sign("server")
    tls = ssl.create_default_context(cafile=authority.certificate)
    flags = [
        "--s3-buckets box,open:download --tls-auth-clients no",
        "--tls-cert-file",
        certificate,
        "--tls-key-file",
        key,
    ]
    cluster = start_cluster(*flags, s3=True, ports=["s3-tls"], env=MINIOADMIN)
    for node in cluster.nodes:
        wait_until(lambda node=node: health(node.s3_port, "cluster") == 200, "the node reports a quorum")
        s3_client(node.s3_port, "minioadmin", "minioadmin").put_object(Bucket="box", Key=str(node.number), Body=b"x")
        assert [send(node, "GET", path).status for path in (f"/box/{node.number}", "/open")] == [403, 200]
        with contextlib.closing(Http(node.ports["s3-tls"], tls)) as client:
            assert client.request("GET", f"/box/{node.number}").status == 403
    survivor, *others = cluster.nodes
    for node in others:
        node.kill()
    wait_until(lambda: health(survivor.s3_port, "cluster") == 503, "the node reports that it has no quorum")
    assert [health(survivor.s3_port, check) for check in CHECKS] == [200, 200, 503, 503]
    assert [health(survivor.ports["s3-tls"], check, tls) for check in CHECKS] == [200, 200, 503, 503]
