"""Raw S3 requests, for what boto3 does not send. They always connect to the test server, whatever host they name."""

import contextlib
import hashlib
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth  # type: ignore[import-untyped]
from botocore.awsrequest import AWSRequest  # type: ignore[import-untyped]
from botocore.credentials import Credentials  # type: ignore[import-untyped]
from botocore.exceptions import ClientError  # type: ignore[import-untyped]

from tests.harness.http import Http, Reply
from tests.harness.s3_server import KEY, SECRET, S3Server

Headers = Mapping[str, str]
CHUNK_BYTES = 1 << 20


def url_of(server: S3Server, path: str, host: str | None = None) -> str:
    """Returns the URL of a path on the S3 port."""
    return f"http://{host or server.host}:{server.s3_port}{path}"


def send(server: S3Server, method: str, url: str, body: bytes = b"", headers: Headers | None = None) -> Reply:
    """Sends a request as it is. `url` may be a path."""
    parts = urlsplit(url)
    target = url.removeprefix(f"{parts.scheme}://{parts.netloc}")
    host = {"Host": parts.netloc} if parts.netloc else {}
    with contextlib.closing(Http(server.s3_port, host=server.host)) as client:
        return client.request(method, target, body, {**host, **(headers or {})})


def send_signed(
    server: S3Server,
    method: str,
    url: str,
    body: bytes = b"",
    headers: Headers | None = None,
    unsigned: Headers | None = None,
    key: str = KEY,
) -> Reply:
    """Signs a request in its Authorization header, adds the `unsigned` headers, and sends it."""
    url = url_of(server, url) if url.startswith("/") else url
    request = AWSRequest(method, url, headers, data=body)
    S3SigV4Auth(Credentials(key, SECRET), "s3", "us-east-1").add_auth(request)
    return send(server, method, url, body, {**request.headers, **(unsigned or {})})


class _ChunkSigner(S3SigV4Auth):  # type: ignore[misc]
    def payload(self, _request: object) -> str:
        return "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"


def send_chunked(
    server: S3Server,
    path: str,
    body: bytes,
    headers: Headers | None = None,
    region: str = "us-east-1",
    sent: bytes | None = None,
) -> Reply:
    """Sends a PUT in signed chunks, as MinIO's clients do without TLS. `sent` replaces the body after it was signed."""
    request = AWSRequest(
        "PUT", url_of(server, path), {"x-amz-decoded-content-length": str(len(body)), **(headers or {})}
    )
    signer = _ChunkSigner(Credentials(KEY, SECRET), "s3", region)
    signer.add_auth(request)
    signature, encoded = request.headers["Authorization"].rpartition("=")[2], b""
    for at in [*range(0, len(body), CHUNK_BYTES), len(body)]:
        signed, data = body[at : at + CHUNK_BYTES], (sent or body)[at : at + CHUNK_BYTES]
        start = ["AWS4-HMAC-SHA256-PAYLOAD", request.context["timestamp"], signer.credential_scope(request), signature]
        sums = [hashlib.sha256().hexdigest(), hashlib.sha256(signed).hexdigest()]
        signature = signer.signature("\n".join(start + sums), request)
        encoded += f"{len(data):x};chunk-signature={signature}\r\n".encode() + data + b"\r\n"
    # `http.client` encodes headers as Latin-1.
    in_utf8 = {name: value.encode().decode("latin-1") for name, value in request.headers.items()}
    return send(server, "PUT", path, encoded, in_utf8)


def presign(server: S3Server, method: str, path: str, headers: Headers | None = None) -> str:
    """Returns a version 4 presigned URL that covers the query in `path` and the headers."""
    request = AWSRequest(method, url_of(server, path), headers)
    S3SigV4QueryAuth(Credentials(KEY, SECRET), "s3", "us-east-1").add_auth(request)
    return str(request.url)


def send_form(server: S3Server, url: str, fields: Headers, headers: Headers | None = None) -> Reply:
    """Posts a form whose file contains `form`."""
    parts = [
        f'--x\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in {**fields, "file": "form"}.items()
    ]
    headers = {"Content-Type": "multipart/form-data; boundary=x", **(headers or {})}
    return send(server, "POST", url, "".join([*parts, "--x--\r\n"]).encode(), headers)


def error_of(call: Callable[..., Any], **arguments: Any) -> str | None:
    """Calls a boto3 operation. Returns its error code, or None if it succeeds."""
    try:
        call(**arguments)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return None


def contents(client: Any, bucket: str) -> dict[str, bytes]:
    """Returns all objects of a bucket."""
    keys = [entry["Key"] for entry in client.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: client.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}
