"""mdBook builds the manual without warnings, with every page, and without dead links."""

import functools
import html
import os
import re
import shutil
from pathlib import Path
from urllib.parse import unquote

import pytest

from tests.harness import ROOT
from tests.harness.programs import run_program

pytestmark = [pytest.mark.long, pytest.mark.skipif(not shutil.which("mdbook"), reason="mdbook is not installed")]


@functools.cache
def anchors(page: Path) -> set[str]:
    return {html.unescape(anchor) for anchor in re.findall(r'<\w+ [^>]*?\bid="([^"]*)"', page.read_text())}


def dead_links(page: Path) -> list[str]:
    """Returns the relative links and images of a page that lead to no file or no heading."""
    dead = []
    for link in set(re.findall(r'<(?:a|img) [^>]*?\b(?:href|src)="(?!\w+:)([^"]*)"', page.read_text())):
        name, _, anchor = unquote(html.unescape(link)).partition("#")
        target = Path(os.path.normpath(page.parent / name)) if name else page
        if not target.is_file() or (anchor and anchor not in anchors(target)):
            dead.append(f"{page}: {link}")
    return dead


def test_the_book_has_no_dead_link(tmp_path):
    log = run_program("mdbook", "build", "--dest-dir", tmp_path, ROOT, timeout=240).stderr
    assert not re.search("WARN|ERROR", log), log
    assert [link for page in tmp_path.rglob("*.html") for link in dead_links(page)] == []
    assert 'href="source/tests/differential/equivalence.py.html"' in (tmp_path / "test-suites.html").read_text()
    (index,) = tmp_path.glob("searchindex*.js")
    assert "reference/queues.html#addjob" in index.read_text()


def test_a_page_that_the_contents_lack_fails_the_build(tmp_path):
    shutil.copy(ROOT / "book.toml", tmp_path)
    shutil.copytree(ROOT / "scripts", tmp_path / "scripts")
    (tmp_path / "docs/guides").mkdir(parents=True)
    (tmp_path / "docs/README.md").write_text("# Manual\n")
    (tmp_path / "docs/SUMMARY.md").write_text("[Manual](README.md)\n")
    run_program("mdbook", "build", tmp_path)
    (tmp_path / "docs/guides/new.md").write_text("# New\n")
    assert "docs/SUMMARY.md: docs/guides/new.md" in run_program("mdbook", "build", tmp_path, status=101).stderr
