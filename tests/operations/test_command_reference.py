"""docs/reference has an entry for each of Larder's own commands, and the server replies as its examples show.

The commands and their syntax are read from docs/commands.md, which another test keeps equal to the command table.
"""

import re
import socket
from collections.abc import Iterator

import pytest

from tests.harness import ROOT, Cluster, Server
from tests.harness.sessions import BLOCK, PROMPT, output, type_at_prompt
from tests.harness.shards import stabilize

REFERENCE = ROOT / "docs/reference"
PAGES = sorted(path.name for path in REFERENCE.glob("*.md") if path.name != "README.md")
# The column `since` names a release of Larder for its own commands, with these exceptions.
OWN_WITH_OTHER_RELEASE = {"BACKUP"}
OF_VALKEY = {"CLIENT CAPA", "COMMANDLOG GET", "COMMANDLOG LEN", "COMMANDLOG RESET"}
OWN_OPTIONS = {
    "SET": {"IFVER", "MEDIATYPE"},
    "JSON.SET": {"IFVER"},
    "JSON.MERGE": {"NX", "XX", "IFVER"},
    "REPLICAOF": {"REPLACE", "FORCE"},
    "CLUSTER FAILOVER": {"TO"},
    "CLUSTER FORGET": {"LOSEBLOBS"},
}
# The ID of a job, an upload or a version. Later commands get the one that the server has generated.
GENERATED_ID = re.compile(r"D-[0-9a-f]{13}-\w+|\b[0-9a-f]{32}\b|(?<=\")[0-9a-f]{16}(?=\")")
# Unix times, the name of a backup, and addresses.
CHANGING = re.compile(r"\b1\d{9}(?:\d{3})?\b|\d{4}-\d\d-\d\dT[\d-]{8}Z|127\.0\.0\.1:\d+")
# The fields whose values depend on the machine, or on work in the background.
CHANGING_FIELDS = {
    "queues.md": "age",
    "server.md": r"status|\w+-us|bytes-\w+",
    "cluster.md": r"state|settled|keys-\w+",
}


def command_table() -> dict[str, tuple[str, str]]:
    """Returns the synopsis and the release of each command and subcommand."""
    rows = re.findall(r"(?m)^\| `(.+?)` \| \S* \| (.+?) \|", (ROOT / "docs/commands.md").read_text())
    table = {re.match(r"\S+( [A-Z][A-Z-]*\b)?", call)[0]: (call.replace("\\|", "|"), since) for call, since in rows}
    containers = {name.partition(" ")[0] for name in table if name.endswith(" HELP")}
    return {name: row for name, row in table.items() if name not in containers}


def entries() -> Iterator[tuple[str, str, str]]:
    """Yields the name and the text of each entry, and the introduction of its page."""
    for page in PAGES:
        introduction, *sections = (REFERENCE / page).read_text().split("\n## ")
        for section in sections:
            name, _, text = section.partition("\n")
            yield name, text, introduction


def test_every_own_command_has_one_entry():
    own = {name for name, (_, since) in command_table().items() if since.startswith("larder")}
    own = (own | OWN_WITH_OTHER_RELEASE | set(OWN_OPTIONS)) - OF_VALKEY
    internal = (REFERENCE / "README.md").read_text().partition("## Internal commands")[2]
    listed = re.findall(r"`([A-Z]+ [A-Z]+)`", internal)
    assert sorted([name for name, _, _ in entries()] + listed) == sorted(own)


def test_every_entry_is_complete():
    table = command_table()
    for name, text, introduction in entries():
        synopsis = " ".join(text.split("```")[1].split()[1:])
        assert synopsis == table[name][0]
        prose = " ".join((introduction + text).split("```")[::2])
        explained = set(re.findall(r"[\w-]+", " ".join(prose.split("`")[1::2])))
        options = OWN_OPTIONS.get(name, set(re.findall(r"\b[A-Z][A-Z0-9-]*\b", synopsis.removeprefix(name))))
        assert options <= explained, f"{name} does not explain an option"
        assert "\n**Reply:** " in text and "\n**Errors:** " in text, f"{name} lacks its reply or its errors"
        commands = [step for block in BLOCK.findall(text) for step in PROMPT.split(block)]
        assert any(re.match(rf"{re.escape(name)}\s", command) for command in commands), f"{name} has no example"


class Examples:
    """Runs the examples of one page. `local` has the texts of the page that stand for something of this test."""

    def __init__(self, page: str, server: Server, local: dict[str, str]) -> None:
        self.page, self.server = page, server
        self.local = local | {"localhost:8080": f"localhost:{server.ports['http']}"}
        self.ids: dict[str, str] = {}

    def run(self) -> None:
        blocks = BLOCK.findall((REFERENCE / self.page).read_text())
        assert blocks, "the page has no example"
        for block in blocks:
            if block.startswith("$ "):
                command, _, wanted = block.removeprefix("$ ").partition("\n")
                assert "localhost:8080" in command, f"{command} does not use the server under test"
                self.compare(block, wanted, output(["/bin/bash", "-c", self.localize(command)]))
            else:
                self.run_session(block)

    def run_session(self, block: str) -> None:
        """A command with an ID begins a new connection, because it needs the replies before it."""
        connections: list[list[tuple[str, str]]] = []
        for step in PROMPT.split(block)[1:]:
            command, _, wanted = step.partition("\n")
            if not connections or GENERATED_ID.search(command):
                connections.append([])
            connections[-1].append((command, wanted))
        for steps in connections:
            replies = type_at_prompt([self.localize(command) for command, _ in steps], self.server.port)
            self.compare(block, "".join(wanted for _, wanted in steps), replies)

    def localize(self, text: str) -> str:
        for printed, real in self.local.items():
            text = text.replace(printed, real)
        return GENERATED_ID.sub(lambda printed: self.ids.get(printed[0], printed[0]), text)

    def plain(self, replies: str) -> str:
        """Removes the indentation, and what differs from run to run."""
        if fields := CHANGING_FIELDS.get(self.page):
            replies = re.sub(rf'(\) "(?:{fields})"\n).*', r"\1VALUE", replies)
        return "\n".join(" ".join(line.split()) for line in CHANGING.sub("VALUE", replies).splitlines())

    def compare(self, block: str, wanted: str, replies: str) -> None:
        for printed, real in zip(GENERATED_ID.findall(wanted), GENERATED_ID.findall(replies), strict=False):
            self.ids.setdefault(printed, real)
        pattern = ".+".join(map(re.escape, self.plain(self.localize(wanted)).split("…")))
        assert re.fullmatch(pattern, self.plain(replies), re.DOTALL), f"{block}\nThe server has replied:\n{replies}"


@pytest.mark.parametrize("page", [page for page in PAGES if page != "cluster.md"])
def test_the_examples(server: Server, page: str, tmp_path):
    # It stands for the other servers that the examples name, and never answers.
    with socket.create_server(("127.0.0.1", 0)) as peer:
        port = peer.getsockname()[1]
        local = {
            "/var/backups/larder": str(tmp_path),
            "redis.internal 6379": f"127.0.0.1 {port}",
            "10.0.0.2:8085": f"127.0.0.1:{port}",
        }
        Examples(page, server, local).run()


@pytest.mark.long
def test_the_examples_of_a_cluster(cluster: Cluster):
    cluster.wait_for_voters()
    stabilize(cluster)
    cluster.make_leader(cluster.nodes[0])
    cluster.wait_until_serving()
    Examples("cluster.md", cluster.nodes[0], {}).run()
