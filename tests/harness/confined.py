"""Servers that see a control group with a memory limit. Nothing enforces it, so a test compares `peak_bytes` with it."""

import subprocess
from typing import Any

from tests.harness.server import Server

HAS_NAMESPACES = subprocess.run(["unshare", "--map-root-user", "--mount", "true"], check=False).returncode == 0


class Confined(Server):
    """Use `start_server(kind=Confined, group_bytes=…)`."""

    def __init__(self, *flags: object, group_bytes: int, **options: Any) -> None:
        super().__init__(*flags, **options)
        self.group_bytes = group_bytes

    def command(self) -> list[str]:
        script = (
            "mount -t tmpfs none /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir memory && "
            f'echo {self.group_bytes} | tee memory.max > memory/memory.limit_in_bytes && cd - > /dev/null && exec "$@"'
        )
        return ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh", *super().command()]

    def peak_bytes(self) -> int:
        """Returns the most memory that the process has had, without its code, which the system can drop."""
        return self.rss_bytes("VmHWM") - self.rss_bytes("RssFile")


def memory_parts(server: Server) -> dict[str, dict[str, int]]:
    """Returns the parts of `INFO memory`, such as `{"clients": {"used": 1, "limit": 2, "refused": 0}}`."""
    prefix = "larder_memory_"
    return {
        name.removeprefix(prefix): {key: int(value) for key, value in (pair.split("=") for pair in text.split(","))}
        for name, text in server.info("memory").items()
        if name.startswith(prefix)
    }
