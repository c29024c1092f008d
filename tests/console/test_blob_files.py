"""The Nodes page shows the disks of the members, the redundancy of the blob files, and moves."""

import contextlib
import re

import pytest
from playwright.sync_api import expect

from tests.harness.catalog import change
from tests.harness.console import Console
from tests.harness.placement import upload, wait_for_copies

pytestmark = pytest.mark.long


@pytest.mark.elections
def test_nodes_page_shows_disks_moves_and_missing_copies(start_cluster, browser):
    cluster = start_cluster()
    first = cluster.nodes[0]
    upload(first, [f"blob-{number}" for number in range(40)])
    with contextlib.closing(Console(first, browser)) as console, console.page("nodes") as page:
        disks, moves = page.get_by_role("table", name="Disks"), page.get_by_role("table", name="Moves")
        expect(page.get_by_text("Every node stores every file.")).to_be_visible()
        expect(disks.get_by_role("row", name="Node 3")).to_contain_text(re.compile(r"Accepts files.*B \(\d+%\).*B"))

        new = cluster.add()
        wait_for_copies(cluster, 40)
        for node in cluster.nodes:
            change(node, "CONFIG", "SET", "move-rate", "64kb")
        assert first.call("CLUSTER", "BLOBCOPIES", 4) == b"OK"
        expect(moves).to_contain_text(re.compile(r"[1-9]\d* of \d+.*B\d+ (s|min)"))

        new.kill()
        expect(disks.get_by_role("row", name="Node 4")).to_contain_text("Away")
        expect(page.get_by_text(re.compile(r"40 files, \d+ under-replicated, 0 unavailable"))).to_be_visible()
