"""What tests share: servers, protocol clients, certificates, and ways to wait and to run threads."""

from tests.harness.certificates import Authority
from tests.harness.cluster import Cluster, Node, StartCluster
from tests.harness.http import Http, Reply
from tests.harness.paths import LARDER, ROOT
from tests.harness.ports import free_port
from tests.harness.resp import Closed, Connection, Refused, encode
from tests.harness.server import SYNC_MODES, RedisServer, Server, ServerDied, StartServer, run_larder
from tests.harness.threads import Background, run_threads
from tests.harness.venvs import python_with
from tests.harness.waiting import wait_until

__all__ = [
    "LARDER",
    "ROOT",
    "SYNC_MODES",
    "Authority",
    "Background",
    "Closed",
    "Cluster",
    "Connection",
    "Http",
    "Node",
    "RedisServer",
    "Refused",
    "Reply",
    "Server",
    "ServerDied",
    "StartCluster",
    "StartServer",
    "encode",
    "free_port",
    "python_with",
    "run_larder",
    "run_threads",
    "wait_until",
]
