"""Runs a temporary Larder, which stands in for Redis, RabbitMQ and S3.

    with larder_server.start() as server:
        redis.Redis.from_url(server.redis_url).set("key", "value")
"""

from __future__ import annotations

import contextlib
import http.client
import importlib.metadata
import json
import os
import subprocess
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

__all__ = ["Error", "Server", "program", "start"]

_RESET_SECONDS_MAX = 60


class Error(RuntimeError):
    """The server did not start, or refused a reset."""


@dataclass(frozen=True)
class Server:
    """A running `larder dev`. A port that a flag has turned off is 0, and its URL is empty."""

    _process: subprocess.Popen[bytes] = field(repr=False)
    pid: int
    host: str
    data_dir: str
    access_key: str
    secret_key: str
    region: str
    # Variables such as REDIS_URL and AWS_ENDPOINT_URL_S3.
    env: dict[str, str] = field(repr=False)
    # The ports, the URLs and the process ID of each node. The attributes below are those of the first.
    nodes: list[dict[str, Any]] = field(repr=False)
    redis_url: str = ""
    http_url: str = ""
    amqp_url: str = ""
    management_url: str = ""
    s3_url: str = ""
    redis_port: int = 0
    http_port: int = 0
    amqp_port: int = 0
    management_port: int = 0
    s3_port: int = 0
    # Variables such as AWS_PROFILE, which would override those of `env`.
    unset_env: list[str] = field(default_factory=list, repr=False)

    @property
    def s3_options(self) -> dict[str, str]:
        """The keyword arguments for `boto3.client("s3", ...)`."""
        return {
            "endpoint_url": self.s3_url,
            "aws_access_key_id": self.access_key,
            "aws_secret_access_key": self.secret_key,
            "region_name": self.region,
        }

    def reset(self) -> None:
        """Deletes all keys, queues, AMQP declarations and blobs. Connections stay open."""
        if not self.http_port:
            raise Error("a reset needs the HTTP port")
        connection = http.client.HTTPConnection(self.host, self.http_port, timeout=_RESET_SECONDS_MAX)
        with contextlib.closing(connection):
            connection.request("POST", "/dev/reset")
            response = connection.getresponse()
            if response.status != http.client.NO_CONTENT:
                raise Error(f"the reset has failed: {response.read().decode(errors='replace')}")

    def stop(self) -> None:
        """Stops the server, and waits until it has deleted its data."""
        self._process.terminate()
        self._process.wait()

    def __enter__(self) -> Server:  # noqa: PYI034 (`Self` needs Python 3.11.)
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def program() -> Path:
    """Returns the path of the binary that this package has installed."""
    for file in importlib.metadata.files("larder-server") or ():
        if file.name == "larder":
            # `pip install --target` moves the binary after it has recorded the path.
            for path in (Path(str(file.locate())).resolve(), Path(__file__).parents[1] / "bin/larder"):
                if path.is_file():
                    return path
    raise Error("the binary of the package larder-server is missing")


def start(*flags: str) -> Server:
    """Starts `larder dev` on free ports with these further flags, and returns when it serves.

    The server stops when this process ends, even by `kill -9`. It writes warnings and errors to this process's stderr.
    """
    command = [str(program()), "dev", "--free-ports", "--json", "--exit-with", str(os.getpid()), *flags]
    # In a session of its own, it can still clean up after a signal to the whole process group.
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True)
    assert process.stdout
    try:
        with process.stdout:
            line = process.stdout.readline()
        if not line:
            raise Error(f"larder dev has exited with status {process.wait()}; its stderr has the reason")
        reported = json.loads(line)
        return Server(process, **{one.name: reported[one.name] for one in fields(Server) if one.name in reported})
    except BaseException:
        process.terminate()
        process.wait()
        raise
