"""`s3://` as the target and the source of backups and archives. The S3 service is a second Larder."""

import os
import shutil
import time

import pytest

from tests.harness import Authority, ServerDied, run_larder, wait_until
from tests.harness.buckets import configure
from tests.harness.s3_proxy import S3Proxy
from tests.harness.s3_server import KEY, SECRET, S3Server
from tests.harness.versions import ENABLED, each_version
from tests.operations.aws_mocks import IDENTITY, running_mock
from tests.operations.backups import DATA_CORRUPT, INCOMPLETE, SMALL, write_keys
from tests.operations.recovery import (
    EVERY_SECOND,
    assert_blobs,
    delete,
    mark,
    only_blob_file,
    put,
    restored,
    wait_for_base,
    wait_for_full_retention,
    wait_until_archived,
)

URL = "s3://vault/nightly/db 1"
LATEST = ("--until", "latest")


@pytest.fixture(autouse=True)
def no_inherited_variables(monkeypatch):
    """The tests must reach only their own S3 service."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "LARDER_BACKUP_"))]:
        monkeypatch.delenv(name)


@pytest.fixture
def vault(start_server, no_inherited_variables):
    vault = start_server(kind=S3Server)
    vault.client().create_bucket(Bucket="vault")
    return vault


@pytest.fixture
def env(vault):
    """The variables with which Larder reaches the vault."""
    endpoint = f"http://127.0.0.1:{vault.s3_port}"
    return os.environ | {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}


@pytest.fixture
def proxy(vault, env):
    """Makes `env` reach the vault through a proxy that has the rules of Amazon S3."""
    with S3Proxy(vault.s3_port) as proxy:
        env["AWS_ENDPOINT_URL"] = proxy.url
        yield proxy


@pytest.fixture
def mock():
    with running_mock() as mock:
        yield mock


def flip_bit(vault, key):
    client = vault.client()
    content = bytearray(client.get_object(Bucket="vault", Key=key)["Body"].read())
    content[len(content) // 2] ^= 1
    client.put_object(Bucket="vault", Key=key, Body=bytes(content))


def check(url, env):
    return run_larder("check", "--data-dir", url, env=env)


def keys_in(vault):
    return [found["Key"] for found in vault.client().list_objects_v2(Bucket="vault").get("Contents", [])]


def backup_names(vault):
    return sorted(key.split("/")[-2] for key in keys_in(vault) if key.endswith("/BACKUP_CHECKSUMS"))


@pytest.mark.long
def test_backups_are_incremental_and_independent(start_server, vault, env, tmp_path):
    server, size = start_server(SMALL, http=True, env=env), 17 << 20
    put(server, "large", size=size)
    write_keys(server, "key", 150)
    result = run_larder("backup", URL, "--port", server.port)
    assert (result.returncode, result.stdout.startswith(f"{URL}/2")) == (0, True), result
    write_keys(server, "more", 1)
    _, _, _, copied, _, shared = server.call("BACKUP", URL)
    assert copied < 1 << 20 < size < shared
    assert list(server.dir.glob("staging/*")) == []
    first, second = backup_names(vault)
    with restored(f"{URL}/{first}", env=env) as copy:
        assert copy.call("DBSIZE") == 150
    client = vault.client()
    for key in keys_in(vault):
        if first in key:
            client.delete_object(Bucket="vault", Key=key)
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 151
        assert_blobs(copy, {"large": "large"}, size)
    segment = f"nightly/db 1/{second}/journal/00000002.seg"
    for damage in (client.put_object, client.delete_object):
        damage(Bucket="vault", Key=segment)
        result = run_larder("restore", URL, "--data-dir", tmp_path / "restored", env=env)
        assert (result.returncode, segment in result.stderr) == (DATA_CORRUPT, True)
        assert not (tmp_path / "restored").exists()


@pytest.mark.long
def test_amazons_rules_allow_backups_that_download_no_reused_file(start_server, proxy, vault, env):
    # A host name is signed in lowercase.
    env["AWS_ENDPOINT_URL"] = proxy.url.replace("127.0.0.1", "LocalHost")
    server, size = start_server(SMALL, http=True, env=env), 17 << 20
    put(server, "large", size=size)
    write_keys(server, "key", 150)
    for _ in range(3):
        reply = server.call("BACKUP", URL)
        assert isinstance(reply, list), reply
    assert size < reply[5]
    assert any("partNumber=2" in request.path for request in proxy.requests)
    downloads = {request.path.rsplit("/")[-1] for request in proxy.requests if request.method == "GET"}
    assert {name for name in downloads if "?" not in name} == {"BACKUP_CHECKSUMS", "BACKUP_POSITION", "POSITIONS"}
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 150
        assert_blobs(copy, {"large": "large"}, size)


def has_checksum(request):
    return any(name.startswith("x-amz-checksum-") for name in request.headers)


def test_latest_without_an_archive_names_the_backup(start_server, env, tmp_path):
    assert isinstance(start_server(SMALL, env=env).call("BACKUP", URL), list)
    result = run_larder("restore", URL, "--data-dir", tmp_path / "restored", *LATEST, env=env)
    assert (result.returncode, f"from the backup {URL}/2" in result.stdout) == (INCOMPLETE, True), result
    assert "the end of the archive" not in result.stdout


def test_a_service_without_checksum_headers_gets_none(start_server, proxy, env):
    proxy.rules.has_object_lock = False
    proxy.fault = lambda request: (501, "NotImplemented") if has_checksum(request) else None
    server = start_server(SMALL, env=env)
    write_keys(server, "key", 10)
    reply = server.call("BACKUP", URL)
    assert isinstance(reply, list), reply
    assert sum(map(has_checksum, proxy.requests)) == 1
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 10


@pytest.mark.long
@pytest.mark.parametrize("refused_methods", [("PUT", "POST"), ("POST",)], ids=["all", "deletes"])
def test_backups_expire_at_a_service_without_checksum_headers(start_server, proxy, vault, env, refused_methods):
    def fault(request):
        return (501, "NotImplemented") if request.method in refused_methods and has_checksum(request) else None

    proxy.rules.has_object_lock, proxy.fault = False, fault
    server = start_server(SMALL, *EVERY_SECOND, f"--backup-keep 2 --backup-dir '{URL}'", env=env)
    write_keys(server, "key", 10)
    first = wait_until(lambda: backup_names(vault), "a backup")[0]
    wait_until(lambda: 2 <= server.log().count("removed an expired backup"), "two backups expire")
    assert server.stop() == 0
    assert [key for key in keys_in(vault) if first in key] == []
    assert len(backup_names(vault)) in (2, 3)
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 10


@pytest.mark.long
def test_an_interrupted_removal_of_single_objects_is_finished(start_server, proxy, vault, env):
    refused = []

    def fault(request):
        if request.method == "DELETE" and request.path.endswith("/MANIFEST") and not refused:
            refused.append(request.path.split("/")[-2])
            return 403, "AccessDenied"
        return (501, "NotImplemented") if has_checksum(request) else None

    proxy.rules.has_object_lock, proxy.fault = False, fault
    start_server(SMALL, *EVERY_SECOND, f"--backup-keep 1 --backup-dir '{URL}'", env=env)
    wait_until(lambda: refused, "a removal fails")
    wait_until(lambda: not any(refused[0] in key for key in keys_in(vault)), "the rest of that backup is removed")


def with_role(env, mock, kind, home):
    """Replaces the access key by the variables of a role. Each of them points to the mock."""
    (home / "token").write_text(IDENTITY)
    variables = {
        "web identity": {
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(home / "token"),
            "AWS_ROLE_ARN": "arn:aws:iam::1:role/backups",
            "AWS_ENDPOINT_URL_STS": mock.url,
        },
        "container": {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{mock.url}/v1/credentials",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(home / "token"),
        },
        "instance": {},
    }[kind]
    env = {name: value for name, value in env.items() if "ACCESS_KEY" not in name}
    return env | variables | {"AWS_EC2_METADATA_SERVICE_ENDPOINT": mock.url}


@pytest.mark.parametrize(("kind", "request_count"), [("web identity", 1), ("container", 1), ("instance", 3)])
def test_a_role_provides_the_credentials(start_server, proxy, env, mock, tmp_path, kind, request_count):
    server = start_server(SMALL, env=with_role(env, mock, kind, tmp_path))
    assert mock.requests == []
    reply = server.call("BACKUP", URL)
    assert isinstance(reply, list), reply
    assert len(mock.requests) == request_count
    assert {request.headers["x-amz-security-token"] for request in proxy.requests} == {mock.session_token}
    mock.session_token = "not\na header"
    assert "printable ASCII" in str(server.call("BACKUP", URL))
    assert not any(secret in server.log() for secret in (SECRET, IDENTITY))


@pytest.mark.parametrize("variable", ["AWS_EC2_METADATA_DISABLED", "AWS_ACCESS_KEY_ID"])
def test_a_role_is_not_used_if_it_is_disabled_or_a_key_is_incomplete(env, mock, tmp_path, variable):
    result = check(URL, with_role(env, mock, "instance", tmp_path) | {variable: "true"})
    assert (result.returncode, "there are no S3 credentials" in result.stderr, mock.requests) == (2, True, [])


def test_only_aws_proxy_url_selects_a_proxy(start_server, mock, tmp_path):
    authority = Authority(tmp_path / "ca", "ca")
    certificate, key = authority.sign("vault")
    tls = ("--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients no")
    vault = start_server(*tls, kind=S3Server, ports=["s3-tls"])
    vault.client().create_bucket(Bucket="vault")
    address = f"127.0.0.1:{vault.ports['s3-tls']}"
    env = {"AWS_ENDPOINT_URL": f"https://{address}", "AWS_CA_BUNDLE": str(authority.certificate)}
    env |= {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "HTTPS_PROXY": mock.url}
    assert (start_server(SMALL, env=env).call("BACKUP", URL)[0], mock.requests) == (b"folder", [])
    env["AWS_PROXY_URL"] = mock.url.replace("//", "//ann:p%40ss@")
    assert start_server(SMALL, env=env).call("BACKUP", URL)[0] == b"folder"
    assert set(mock.requests) == {f"CONNECT {address}"}
    for url, message in [
        (mock.url.replace("//", "//ann:wrong@"), "407"),
        (f"ftp://ann:wrong@{address}", "AWS_PROXY_URL"),
    ]:
        result = check(URL, env | {"AWS_PROXY_URL": url})
        assert (message in result.stderr, "wrong" in result.stderr) == (True, False), result


@pytest.mark.long
def test_a_kept_backup_stays_in_a_bucket(start_server, proxy, vault, env):
    server = start_server(SMALL, *EVERY_SECOND, f"--backup-keep 1 --backup-dir '{URL}'", env=env)
    write_keys(server, "key", 1)
    reply = wait_until(
        lambda: "this second" not in str(reply := server.call("BACKUP", URL, "KEEP")) and [reply], "a reply"
    )[0]
    assert isinstance(reply, list), reply
    kept = reply[1].decode().rsplit("/")[-1]
    write_keys(server, "later", 1)
    later = wait_until(lambda: [name for name in backup_names(vault) if kept < name], "a later backup")[0]
    wait_until(lambda: later not in backup_names(vault), "that backup expires")
    with restored(f"{URL}/{kept}", env=env) as copy:
        assert copy.call("DBSIZE") == 1


@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_an_archive_survives_an_outage_and_a_crash(start_server, start_cluster, vault, env, is_cluster):
    flags = (SMALL, f"--archive-interval 1 --archive '{URL}'")
    server = start_cluster(*flags, size=1, env=env).leader() if is_cluster else start_server(*flags, http=True, env=env)
    wait_for_base(server)
    assert vault.stop() == 0
    put(server, "a", "first")
    write_keys(server, "key", 250)
    until = mark(server)
    put(server, "a", "second")
    assert server.call("FLUSHALL") == server.call("SAVE") == b"OK"
    wait_until(lambda: server.info("persistence")["archive_status"] == "err", "INFO shows the failure")
    server.kill()
    vault.start()
    server.start()
    wait_until_archived(server)
    write_keys(server, "last", 1)
    assert server.stop() == 0
    assert len(backup_names(vault)) == 1
    for point, content, count in [(until, "first", 250), ("latest", "second", 1)]:
        with restored(URL, "--until", point, env=env) as copy:
            assert_blobs(copy, {"a": content})
            assert copy.call("DBSIZE") == count


@pytest.mark.long
def test_an_archive_continues_if_the_service_hangs_up_on_a_chunk_that_exists(start_server, proxy, env):
    stored = set()

    def hang_up(request):
        if request.method != "PUT" or not request.path.endswith(".log"):
            return None
        exists = request.path in stored
        stored.add(request.path)
        return "reset" if exists else "lose"

    proxy.fault = hang_up
    server = start_server(SMALL, f"--archive-interval 1 --archive '{URL}'", env=env)
    wait_for_base(server)
    write_keys(server, "key", 10)
    wait_until_archived(server)
    assert stored
    with restored(URL, *LATEST, env=env) as copy:
        assert copy.call("DBSIZE") == 10


@pytest.mark.long
@pytest.mark.parametrize("is_locked", [False, True])
def test_retention_removes_backups_and_the_archive_before_them(start_server, vault, env, is_locked):
    if is_locked:
        configure(vault, "vault", "VERSIONING", ENABLED)
        rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
        configure(vault, "vault", "OBJECTLOCK", {"ObjectLockEnabled": "Enabled", "Rule": rule})
    flags = (SMALL, *EVERY_SECOND, f"--backup-keep 1 --archive-interval 1 --archive '{URL}'")
    server = start_server(*flags, http=True, env=env)
    wait_for_base(server)
    put(server, "old")
    file = only_blob_file(server)
    wait_until_archived(server)
    delete(server, "old")
    wait_until(lambda: server.call("INCR", "n") and not any(file in key for key in keys_in(vault)), "the file is gone")
    assert any(file.encode() in name for name, *_ in each_version(vault, "vault")) == is_locked
    put(server, "new")
    count = server.call("INCR", "n")
    assert server.stop() == 0
    with restored(URL, *LATEST, env=env) as copy:
        assert_blobs(copy, {"new": "new"})
        assert int(copy.call("GET", "n")) == count


def test_settings_replace_the_variables_and_tls_is_verified(start_server, tmp_path):
    authority, other = Authority(tmp_path / "ca", "ca"), Authority(tmp_path / "other", "other")
    certificate, key = authority.sign("vault")
    tls = ("--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients no")
    vault = start_server(*tls, kind=S3Server, ports=["s3-tls"])
    vault.client().create_bucket(Bucket="vault")
    flags = f"--backup-s3-endpoint https://127.0.0.1:{vault.ports['s3-tls']}"
    flags += f" --backup-s3-access-key {KEY} --backup-s3-secret-key {SECRET}"
    wrong = {"AWS_ACCESS_KEY_ID": "wrong", "AWS_SECRET_ACCESS_KEY": "wrong"}
    server = start_server(SMALL, flags, env=wrong | {"AWS_CA_BUNDLE": str(other.certificate)})
    assert str(server.call("BACKUP", "s3://vault")).startswith("ERR s3://vault")
    assert keys_in(vault) == []
    server.env["AWS_CA_BUNDLE"] = str(authority.certificate)
    server.restart()
    assert server.call("BACKUP", "s3://vault")[0] == b"folder"
    assert str(server.call("BACKUP", "s3://absent")).startswith("ERR s3://absent")
    assert SECRET not in server.log()


@pytest.mark.parametrize(
    ("url", "unset", "message"),
    [
        (URL, ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"], "there are no S3 credentials"),
        (URL, ["AWS_SECRET_ACCESS_KEY"], "there are no S3 credentials"),
        (URL, ["AWS_ENDPOINT_URL"], "there is no S3 endpoint"),
        ("s3:///prefix", [], "expected s3://BUCKET"),
        ("s3://vault/a/../b", [], "expected s3://BUCKET"),
        ("gs://vault", [], "only s3:// URLs are supported"),
    ],
)
def test_incomplete_settings_are_refused(start_server, tmp_path, env, url, unset, message):
    env = {name: value for name, value in env.items() if name not in unset}
    result = run_larder("restore", url, "--data-dir", tmp_path / "restored", env=env)
    assert (result.returncode, message in result.stderr) == (2, True), result
    with pytest.raises(ServerDied, match=message):
        start_server(f"--archive '{url}'", env=env)


@pytest.mark.long
def test_damage_is_found_by_check_and_does_not_spread_to_later_backups(start_server, vault, env):
    server = start_server(SMALL, http=True, env=env)
    put(server, "a")
    write_keys(server, "key", 150)
    assert check(URL, env).returncode == 2
    assert server.call("BACKUP", URL)[0] == b"folder"
    assert check(URL, env).returncode == 0
    damaged = [key for key in keys_in(vault) if key.endswith(("00000001.seg", only_blob_file(server)))]
    assert len(damaged) == 2
    for key in damaged:
        flip_bit(vault, key)
    assert server.call("BACKUP", URL)[0] == b"folder"
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 150
        assert_blobs(copy, {"a": "a"})
    first, second = backup_names(vault)
    assert check(f"{URL}/{second}", env).returncode == 0
    for url in (URL, f"{URL}/{first}"):
        result = check(url, env)
        assert (result.returncode, [key in result.stdout for key in damaged]) == (DATA_CORRUPT, [True, True]), result


def test_check_reads_an_archive_in_a_bucket(start_server, vault, env):
    server = start_server(SMALL, f"--archive-interval 1 --archive '{URL}'", http=True, env=env)
    wait_for_base(server)
    put(server, "a")
    file = only_blob_file(server)
    assert server.stop() == 0
    result = check(URL, env)
    assert (result.returncode, "these can be restored" in result.stdout) == (0, True), result
    for suffix in (file, ".log"):
        key = next(key for key in keys_in(vault) if key.endswith(suffix))
        flip_bit(vault, key)
        result = check(URL, env)
        assert (result.returncode, key in result.stdout) == (DATA_CORRUPT, True), result


@pytest.mark.long
@pytest.mark.parametrize("code", ["AccessDenied", "InternalError"])
def test_a_copy_that_answers_200_with_an_error_is_replaced_by_an_upload(start_server, proxy, env, code):
    server = start_server(SMALL, http=True, env=env)
    put(server, "a")
    write_keys(server, "key", 150)
    assert server.call("BACKUP", URL)[0] == b"folder"
    proxy.fault = lambda request: (200, code) if "x-amz-copy-source" in request.headers else None
    assert server.call("BACKUP", URL)[4:] == [b"bytes-shared", 0]
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 150
        assert_blobs(copy, {"a": "a"})


@pytest.mark.long
def test_every_kind_of_request_is_repeated_and_has_a_checksum(start_server, proxy, env):
    server, size = start_server(SMALL, http=True, env=env), 17 << 20
    put(server, "large", size=size)
    write_keys(server, "key", 10)
    faults = {
        "PUT": [(400, "RequestTimeout"), "corrupt", "lose"],
        "POST": [(200, "InternalError"), "lose"],
        "GET": [(503, "SlowDown"), "reset", "cut"],
        "HEAD": [(500, "InternalError")],
    }
    remaining, file = {}, only_blob_file(server)

    def fault(request):
        if request.path.endswith((".seg", "BACKUP_CHECKSUMS")) or file in request.path or "list-type" in request.path:
            return next(remaining.setdefault((request.method, request.path), iter(faults[request.method])), None)
        return None

    proxy.fault = fault
    assert server.call("BACKUP", URL)[0] == b"folder"
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 10
        assert_blobs(copy, {"large": "large"}, size)
    uploads = [request for request in proxy.requests if request.method == "PUT"]
    assert any("partNumber" in request.path for request in uploads)
    assert all("x-amz-checksum-sha256" in request.headers for request in uploads)
    assert any("range" in request.headers for request in proxy.requests)


@pytest.mark.long
@pytest.mark.parametrize("seconds", [3, pytest.param(130, marks=[pytest.mark.slow, pytest.mark.timeout(600)])])
def test_the_first_backup_of_an_archive_and_a_restore_outlast_an_outage(start_server, proxy, vault, env, seconds):
    def fail_from(suffix):
        ends = []

        def fault(request):
            if request.path.endswith(suffix):
                ends.append(time.monotonic() + seconds)
            return (503, "SlowDown") if ends and time.monotonic() < ends[0] else None

        proxy.fault = fault

    fail_from(".seg")
    server = start_server(SMALL, f"--archive-interval 1 --archive '{URL}'", env=env)
    write_keys(server, "key", 10)
    wait_until(lambda: backup_names(vault), "the backup is complete", timeout=seconds + 60)
    wait_until_archived(server)
    assert server.info("persistence")["archive_status"] == "ok"
    assert server.stop() == 0
    labels = [request for request in proxy.requests if request.method == "PUT" and request.path.endswith("LABEL")]
    assert len(labels) == 1
    fail_from(".log")
    server.flags = SMALL.split()
    shutil.rmtree(server.dir)
    result = run_larder("restore", URL, *LATEST, "--data-dir", server.dir, env=env, timeout=seconds + 60)
    assert result.returncode == 0, result
    server.start()
    assert server.call("DBSIZE") == 10


@pytest.mark.long
@pytest.mark.serial
def test_a_silent_bucket_does_not_delay_a_stop(start_server, start_cluster, proxy, env):
    def flags(prefix):
        return SMALL, *EVERY_SECOND, f"--archive-interval 1 --archive s3://vault/{prefix}"

    servers = [start_server(*flags("one"), env=env), start_cluster(*flags("two"), size=1, env=env).leader()]
    for server in servers:
        wait_for_base(server)
    proxy.fault = lambda _: "silence"
    with servers[0].connect() as client:
        client.send(b"BACKUP s3://vault/manual\r\n")
        wait_until(lambda: any("manual" in request.path for request in proxy.requests), "the backup has begun")
        for server in servers:
            write_keys(server, "key", 1)
        begun = time.monotonic()
        for server in servers:
            server.process.terminate()
        assert [server.wait() for server in servers] == [0, 0]
        # The drain waits five seconds for the backup, and the time for archiving begins after it.
        assert time.monotonic() - begun < 25
    proxy.fault = lambda _: None
    servers[0].start()
    assert servers[0].stop() == 0
    with restored("s3://vault/one", *LATEST, env=env) as copy:
        assert copy.call("DBSIZE") == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "is_bucket"), [("copy", True), ("copy", False), ("snapshot", True), ("cluster", True)]
)
def test_a_copy_of_a_data_directory_keeps_the_backups_of_the_original(
    start_server, start_cluster, vault, env, tmp_path, kind, is_bucket
):
    target, copy = URL if is_bucket else tmp_path / "backups", tmp_path / "copy"

    def names():
        return set(backup_names(vault) if is_bucket else (path.name for path in target.glob("2*Z")))

    def wait_for_retention():
        count = server.log().count("removed an expired backup")
        wait_until(lambda: count + 1 < server.log().count("removed an expired backup"), "backups expire")

    flags = (SMALL, *EVERY_SECOND, f"--backup-keep 1 --backup-dir '{target}'")
    server = start_cluster(*flags, size=1, env=env).leader() if kind == "cluster" else start_server(*flags, env=env)
    assert server.call("SET", "owner", "original") == b"OK"
    assert server.stop() == 0
    shutil.copytree(server.dir, copy)
    server.start()
    wait_for_retention()
    assert server.stop() == 0
    of_original = names()
    result = run_larder("restore", target, "--data-dir", tmp_path / "alone", env=env)
    assert (result.returncode, result.stderr) == (0, "")
    # A snapshot of a volume has the same directory, with earlier contents.
    for path in server.dir.iterdir() if kind == "snapshot" else [server.dir]:
        (shutil.rmtree if path.is_dir() else os.unlink)(path)
    shutil.copytree(copy, server.dir, dirs_exist_ok=True)
    server.start()
    wait_until(lambda: server.call("SET", "owner", "copy") == b"OK", "the copy serves")
    wait_for_retention()
    if kind == "cluster":
        wait_for_full_retention((lambda: keys_in(vault)) if is_bucket else target)
    assert server.stop() == 0
    assert of_original < names()
    result = run_larder("restore", target, "--data-dir", tmp_path / "newest", env=env)
    assert (result.returncode, "histories of several" in result.stderr) == (0, True), result
    with restored(f"{target}/{max(of_original)}", env=env) as original:
        assert original.call("GET", "owner") == b"original"
