"""The sessions that the manual prints: finding them in a page, and running their programs."""

import os
import re
import subprocess

from tests.harness.paths import LARDER, ROOT

PROMPT = re.compile(r"^127\.0\.0\.1:6379(?:\[\d+\])?(?:\(TX\))?> ", re.MULTILINE)
BLOCK = re.compile(r"```(?:text|console)\n((?:127\.0\.0\.1:6379> |\$ (?:redis-cli|larder cli|curl) ).*?)```", re.DOTALL)


def output(command: list[str], typed: str = "", path: str = os.environ["PATH"]) -> str:
    """What a program prints, given what is typed."""
    return subprocess.run(
        command, input=typed, capture_output=True, text=True, timeout=60, check=False, cwd=ROOT, env={"PATH": path}
    ).stdout


def type_at_prompt(commands: list[str], port: int) -> str:
    """What `larder cli` prints for these commands, which share one connection."""
    typed = "".join(f"{command}\n" for command in commands)
    return output([str(LARDER.resolve()), "cli", "--no-raw", "-p", str(port)], typed)
