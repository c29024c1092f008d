"""The sessions printed in the README and the tours show what the program answers.

Each page is repeated on a server of its own: what is typed at the prompt of redis-cli, and the commands `redis-cli …` and `curl …`
behind a `$`. Before each block the server is killed and started again, so that all a page relies on must have survived.

What this deliberately is not: a test of the commands themselves (`crates/commands/golden`), or of other examples in the docs.

Prints a line per page; exit status 1 if an answer differs.
"""

import re
import subprocess
import sys

from support import ROOT, Server, attempt, expect, free_port, parser, verdict

PAGES = ("README.md", "docs/tour.md", "docs/http.md", "docs/queues.md", "docs/blobs.md", "docs/hustdb.md")
PROMPT = re.compile(r"^127\.0\.0\.1:6379(?:\(TX\))?> ", re.MULTILINE)
BLOCK = re.compile(r"```(?:text|console)\n((?:127\.0\.0\.1:6379> |\$ (?:redis-cli|curl) ).*?)```", re.DOTALL)
# What differs from run to run: ids of stream entries, and the date of an answer.
CHANGING = ((r"\d{13}-\d", "ID"), (r"(?m)^date: .*$", "date"))


def plain(answers: str) -> list[str]:
    """The lines of answers that are not empty, without what changes from run to run."""
    for pattern, name in CHANGING:
        answers = re.sub(pattern, name, answers)
    return [line.rstrip() for line in answers.splitlines() if line.strip()]


def output(command: list[str], typed: str = "") -> str:
    """What a program prints, given what is typed."""
    return subprocess.run(
        command, input=typed, capture_output=True, text=True, timeout=60, check=False, cwd=ROOT
    ).stdout


def repeat_prompt(block: str, port: int) -> None:
    """Types the commands of one session of redis-cli, and compares the answers."""
    steps = [step.partition("\n") for step in PROMPT.split(block)[1:]]
    typed = "".join(f"{command}\n" for command, _, _ in steps)
    answers = output(["redis-cli", "--no-raw", "-p", str(port)], typed)
    expect(plain(answers), plain("".join(wanted for _, _, wanted in steps)))


def repeat_shell(block: str, ports: dict[str, str]) -> None:
    """Runs the commands of a shell one by one, and compares what each prints."""
    for step in re.split(r"(?m)^\$ ", block)[1:]:
        command, _, wanted = step.partition("\n")
        for printed, used in ports.items():
            command = command.replace(printed, used)
        expect((command, plain(output(["bash", "-c", command]))), (command, plain(wanted)))


def repeat_page(page: str, template: str) -> str:
    """Repeats all sessions of one page, and says how many there are."""
    blocks = BLOCK.findall((ROOT / page).read_text())
    json_port = free_port()
    with Server(template, flags=f"--json-port {json_port}", http=True) as server:
        ports = {
            "redis-cli": f"redis-cli --no-raw -p {server.port}",
            "localhost:8080": f"localhost:{server.http_port}",
            "localhost:8000": f"localhost:{json_port}",
        }
        for block in blocks:
            server.start()
            if block.startswith("$"):
                repeat_shell(block, ports)
            else:
                repeat_prompt(block, server.port)
            server.kill9()
    assert blocks, "the page has no session to repeat"
    return f"sessions {len(blocks)}"


def main() -> int:
    """Repeats every page."""
    options = parser(__doc__).parse_args()
    return verdict([attempt(repeat_page, page, options.server_command, name=page) for page in PAGES])


if __name__ == "__main__":
    sys.exit(main())
