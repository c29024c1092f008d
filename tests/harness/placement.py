"""Clusters with more members than a blob file has copies: uploads, and where their files are."""

import collections
import contextlib
import hashlib
import http.client
from collections.abc import Iterable
from typing import Any

from tests.harness.cluster import Cluster, Node
from tests.harness.server import Server
from tests.harness.waiting import wait_until

# More than fits into the journal.
BODY_BYTES = 128 << 10
BUCKET = "/v1/blobs/box"


def body_of(name: str, size: int = BODY_BYTES) -> bytes:
    """Returns the contents of the blob with this name."""
    return hashlib.shake_128(name.encode()).digest(size)


def request(node: Server, method: str, path: str, body: bytes | None = None, **headers: str) -> tuple[int, bytes]:
    """Returns the status and the body of the response. The status is 503 if the connection fails."""
    try:
        with contextlib.closing(node.http()) as client:
            reply = client.request(method, BUCKET + path, body, None, **headers)
    except (OSError, EOFError, http.client.HTTPException):
        return 503, b""
    return reply.status, reply.body


def upload(node: Server, names: Iterable[str], size: int = BODY_BYTES) -> None:
    """Creates the bucket if necessary, and stores a blob for each name."""
    assert request(node, "PUT", "", b"")[0] in (204, 409)
    for name in names:
        assert request(node, "PUT", f"/{name}", body_of(name, size)) == (204, b"")


def check_readable(node: Server, names: Iterable[str], size: int = BODY_BYTES) -> None:
    """Checks the contents of blobs, and a range of each."""
    for name in names:
        body = body_of(name, size)
        status, found = request(node, "GET", f"/{name}")
        assert (status, found == body) == (200, True), (name, status, found[:200])
        assert request(node, "GET", f"/{name}", range="bytes=65530-65549") == (206, body[65530:65550]), name


def holders(nodes: Iterable[Node]) -> dict[str, set[Node]]:
    """Returns the nodes that have each file, by the file's ID."""
    found = collections.defaultdict(set)
    for node in nodes:
        for path in node.blob_files():
            if path.parent.name != "bad":
                found[path.name].add(node)
    return found


def report(node: Node) -> dict[str, Any]:
    """Returns the reply to CLUSTER BLOBS."""

    def decoded(value: Any) -> Any:
        if not isinstance(value, list):
            return value.decode() if isinstance(value, bytes) else value
        if value and isinstance(value[0], bytes):
            return {name.decode(): decoded(item) for name, item in zip(value[::2], value[1::2], strict=True)}
        return [decoded(item) for item in value]

    reply = node.call("CLUSTER", "BLOBS")
    assert isinstance(reply, list), reply
    return dict(decoded(reply))


def wait_for_report(cluster: Cluster, **wanted: object) -> None:
    """Waits until the leader reports these values. An underscore in a name stands for a hyphen."""

    def matches() -> bool:
        found = report(cluster.leader())
        return all(found[name.replace("_", "-")] == value for name, value in wanted.items())

    wait_until(matches, f"CLUSTER BLOBS shows {wanted}", ignore=(OSError, EOFError, AssertionError))


def wait_for_copies(cluster: Cluster, file_count: int, copies: int = 3) -> dict[str, set[Node]]:
    """Waits until the running nodes have exactly these copies, and the leader has nothing to move. Returns the holders."""

    def settled() -> list[dict[str, set[Node]]] | None:
        status = report(cluster.leader())
        # The state is also "degraded" until the leader has polled a new member. Files move after that.
        up_count = sum(member["state"] not in ("away", "down") for member in status["members"])
        awake_count = sum(not node.is_paused for node in cluster.running())
        is_idle = status["state"] == "balanced" or (status["state"] == "degraded" and awake_count <= up_count)
        found = holders(cluster.running())
        return [found] if is_idle and sorted(map(len, found.values())) == [copies] * file_count else None

    ignored = (OSError, EOFError, AssertionError)
    return dict(wait_until(settled, f"{file_count} files have {copies} copies each", ignore=ignored)[0])
