"""A server with an S3 port and an access key, and boto3 clients for it."""

from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore.config import Config  # type: ignore[import-untyped]

from tests.harness.server import Server

KEY, SECRET = "LARDERTESTKEY123", "a-secret-that-only-this-test-has"


class S3Server(Server):
    """Use `start_server(kind=S3Server)`. The first start gives the default user the access key `KEY`."""

    def __init__(self, *flags: object, **options: Any) -> None:
        super().__init__(*flags, s3=True, http=True, **options)
        self._has_key = False

    def start(self) -> float:
        seconds = super().start()
        if not self._has_key:
            added = self.call("ACCESSKEY", "ADD", "default", KEY, SECRET)
            assert isinstance(added, list) and len(added) == 2, added
            self._has_key = True
        return seconds

    def client(self, key: str = KEY, secret: str = SECRET, config: dict[str, Any] | None = None, **options: Any) -> Any:
        """Returns a boto3 client that does not retry."""
        options.setdefault("endpoint_url", f"http://{self.host}:{self.s3_port}")
        options.setdefault("region_name", "us-east-1")
        return boto3.client(
            "s3",
            aws_access_key_id=key,
            aws_secret_access_key=secret,
            config=Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}, **(config or {})),
            **options,
        )


class RootKeyServer(S3Server):
    """Use `start_server(kind=RootKeyServer)`. `KEY` is not stored, but is the root key of MinIO's variables."""

    def __init__(self, *flags: object, **options: Any) -> None:
        super().__init__(*flags, **options)
        self.env = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET} | self.env
        self._has_key = True


def s3_client(port: int, key: str = KEY, secret: str = SECRET, host: str = "127.0.0.1") -> Any:
    """Returns a boto3 client for a port of this machine, such as that of a cluster member. It does not retry."""
    config = Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"})
    session = boto3.Session(aws_access_key_id=key, aws_secret_access_key=secret, region_name="us-east-1")
    return session.client("s3", endpoint_url=f"http://{host}:{port}", config=config)
