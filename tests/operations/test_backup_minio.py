"""Backups to MinIO, an S3 service that shares no code with Larder."""

import os
import shutil
import subprocess

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.harness import free_port, wait_until
from tests.harness.s3_server import KEY, SECRET
from tests.operations.backups import SMALL, write_keys
from tests.operations.recovery import assert_blobs, put, restored

pytestmark = [pytest.mark.long, pytest.mark.skipif(not shutil.which("minio"), reason="MinIO is not installed")]

URL = "s3://vault/nightly/db 1"


@pytest.fixture
def env(tmp_path, monkeypatch):
    """Runs MinIO with the bucket `vault`, and gives the variables with which Larder reaches it."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "MINIO_", "LARDER_BACKUP_"))]:
        monkeypatch.delenv(name)
    address = f"127.0.0.1:{free_port()}"
    command = ["minio", "server", "--address", address, "--certs-dir", tmp_path / "certs", tmp_path / "minio"]
    settings = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    client = boto3.client(
        "s3",
        endpoint_url=f"http://{address}",
        region_name="us-east-1",
        aws_access_key_id=KEY,
        aws_secret_access_key=SECRET,
        config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )
    with subprocess.Popen(command, env=os.environ | settings) as minio:
        try:
            wait_until(client.list_buckets, "MinIO serves", ignore=(BotoCoreError, ClientError))
            client.create_bucket(Bucket="vault")
            yield {"AWS_ENDPOINT_URL": f"http://{address}", "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
        finally:
            minio.kill()


def test_an_incremental_backup_in_minio_is_restored(start_server, env):
    # The blob is uploaded in several parts.
    server, size = start_server(SMALL, http=True, env=env), 17 << 20
    put(server, "large", size=size)
    write_keys(server, "key", 150)
    reply = server.call("BACKUP", URL)
    assert isinstance(reply, list), reply
    write_keys(server, "more", 1)
    _, _, _, copied, _, shared = server.call("BACKUP", URL)
    assert copied < 1 << 20 < size < shared
    with restored(URL, env=env) as copy:
        assert copy.call("DBSIZE") == 151
        assert_blobs(copy, {"large": "large"}, size)
