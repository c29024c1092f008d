"""The health report of a server, from each of its sources."""

import contextlib
import os
import re
import subprocess
from typing import Any

from tests.harness.http import Http
from tests.harness.server import Server, run_larder
from tests.harness.waiting import wait_until

WARNING, CRITICAL = 12, 13
# The machine's own disk must not cause a finding.
QUIET_DISK = "--health-disk-free 0"


def report(server: Server, **headers: str) -> Any:
    """Returns the response to GET /v1/health."""
    with contextlib.closing(server.http()) as client:
        reply = client.request("GET", "/v1/health", None, headers)
    assert reply.status == 200, reply
    return reply.json()


def findings(server: Server, **headers: str) -> dict[str, Any]:
    """Returns the last finding of each code."""
    return {finding["code"]: finding for finding in report(server, **headers)["findings"]}


def wait_for_finding(server: Server, code: str, **fields: object) -> Any:
    """Waits for a finding with these fields, and returns it."""

    def find() -> Any:
        wanted = ({"code": code} | fields).items()
        return next((finding for finding in report(server)["findings"] if wanted <= finding.items()), None)

    return wait_until(find, f"the finding {code}")


def counts(server: Server) -> dict[str, float]:
    """Returns the metric `larder_health_findings` by code."""
    with contextlib.closing(Http(server.admin_port, host=server.host)) as client:
        text = client.request("GET", "/metrics").body.decode()
    return {code: float(count) for code, count in re.findall(r'larder_health_findings\{code="(.*)"\} (.*)', text)}


def readiness(server: Server) -> str:
    """Returns the body of the response to /health/ready."""
    with contextlib.closing(Http(server.admin_port, host=server.host)) as client:
        return client.request("GET", "/health/ready").body.decode()


def doctor(server: Server, *flags: object) -> subprocess.CompletedProcess[str]:
    """Runs `larder doctor` as the default user."""
    login = {} if server.password is None else {"LARDER_REQUIREPASS": server.password}
    return run_larder("doctor", "--host", server.host, "--port", server.port, *flags, env=os.environ | login)


def add_dead_job(server: Server, queue: str | bytes, db: int = 0) -> None:
    """Adds a job to an empty queue, and fails its only attempt."""
    with server.connect() as client:
        assert client.call("SELECT", db) == b"OK"
        job = client.call("ADDJOB", queue, "body", 0, "ATTEMPTS", 1)
        assert client.call("GETJOB", "NOHANG", "FROM", queue)[0][1] == job
        assert client.call("NACK", job) == 1
