"""INFO counts commands as Redis does."""

from tests.harness import wait_until
from tests.harness.resp import Refused, encode


def test_a_command_that_client_unblock_fails_is_counted(server):
    with server.connect() as blocked:
        client = blocked.call("CLIENT", "ID")
        blocked.send(encode("BLPOP", "empty", 0))
        wait_until(lambda: server.call("CLIENT", "UNBLOCK", client, "ERROR") == 1)
        assert isinstance(blocked.read(), Refused)
    info = server.info("commandstats", "errorstats")
    assert info["cmdstat_blpop"].startswith("calls=1,") and info["cmdstat_blpop"].endswith("failed_calls=1")
    assert info["errorstat_UNBLOCKED"] == "count=1"


def test_info_names_the_service_manager(start_server, tmp_path):
    for socket, manager in (("", "no"), (str(tmp_path / "notify"), "systemd")):
        assert start_server(env={"NOTIFY_SOCKET": socket}).info("server")["process_supervised"] == manager
