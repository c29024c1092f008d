"""Extracts the examples from the pages of the manual, and repeats their sessions."""

import re
from pathlib import Path

from tests.harness.paths import ROOT
from tests.harness.sessions import PROMPT, output, type_at_prompt

# A code block whose first line is a comment with the name of a file.
FILE = re.compile(r"```\w+\n((?:#|//) ([\w.]+\.\w+)\n.*?)```", re.DOTALL)
# What differs from run to run: ids of stream entries, and the date of a response.
CHANGING = ((r"\d{13}-\d", "ID"), (r"(?m)^date: .*$", "date"))


def code_blocks(page: str, language: str) -> list[str]:
    """Returns the code blocks of a page that are in this language."""
    return re.findall(rf"(?s)```{language}\n(.*?)```", (ROOT / page).read_text())


def write_files(page: str, directory: Path) -> None:
    """Saves each code block of a page that names its file."""
    for text, name in FILE.findall((ROOT / page).read_text()):
        (directory / name).write_text(text)


def plain(replies: str) -> list[str]:
    """Returns the non-empty lines of the output, with run-dependent values replaced."""
    for pattern, name in CHANGING:
        replies = re.sub(pattern, name, replies)
    return [line.rstrip() for line in replies.splitlines() if line.strip()]


def repeat_prompt(block: str, port: int) -> None:
    """Types the commands of one session at the prompt, and compares the answers."""
    steps = [step.partition("\n") for step in PROMPT.split(block)[1:]]
    replies = type_at_prompt([command for command, _, _ in steps], port)
    assert plain(replies) == plain("".join(wanted for _, _, wanted in steps))


def repeat_shell(block: str, ports: dict[str, str], path: str) -> None:
    """Runs the commands of a shell one by one, and compares what each prints."""
    for step in re.split(r"(?m)^\$ ", block)[1:]:
        command, _, wanted = step.partition("\n")
        assert any(printed in command for printed in ports), f"{command} does not use the server under test"
        command = re.sub("|".join(ports), lambda printed: ports[printed[0]], command)
        assert (command, plain(output(["/bin/bash", "-c", command], path=path))) == (command, plain(wanted))
