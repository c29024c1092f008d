"""`s3://` as the target and the source of backups and archives. The S3 service is a second Larder."""

import os

import pytest

from tests.harness import Authority, ServerDied, run_larder, wait_until
from tests.harness.s3_server import KEY, SECRET, S3Server
from tests.operations.backups import DATA_CORRUPT, SMALL, write_keys
from tests.operations.recovery import (
    EVERY_SECOND,
    assert_blobs,
    delete,
    mark,
    only_blob_file,
    put,
    restored,
    wait_for_base,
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


def keys_in(vault):
    return [found["Key"] for found in vault.client().list_objects_v2(Bucket="vault").get("Contents", [])]


def backup_names(vault):
    return sorted(key.split("/")[-2] for key in keys_in(vault) if key.endswith("/BACKUP_CHECKSUMS"))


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
    for time, content, count in [(until, "first", 250), ("latest", "second", 1)]:
        with restored(URL, "--until", time, env=env) as copy:
            assert_blobs(copy, {"a": content})
            assert copy.call("DBSIZE") == count


def test_retention_removes_backups_and_the_archive_before_them(start_server, vault, env):
    flags = (SMALL, *EVERY_SECOND, f"--backup-keep 1 --archive-interval 1 --archive '{URL}'")
    server = start_server(*flags, http=True, env=env)
    wait_for_base(server)
    put(server, "old")
    file = only_blob_file(server)
    wait_until_archived(server)
    delete(server, "old")
    wait_until(lambda: server.call("INCR", "n") and not any(file in key for key in keys_in(vault)), "the file is gone")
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
