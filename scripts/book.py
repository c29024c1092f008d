"""A preprocessor for mdBook that makes the repository's relative links work in the book.

- A page outside docs/ moves to project/, and a README.md becomes the index of its directory.
- A linked source file or directory gets a page below source/.
- The build fails if docs/SUMMARY.md lacks a page of docs/.

The protocol is described at https://rust-lang.github.io/mdBook/for_developers/preprocessors.html.
"""

import json
import posixpath
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Chapter = dict[str, Any]

# A code block, which has no links, or the target of a link within the repository.
LINK = re.compile(r"^ *```.*?^ *```|\]\((?!\w+:|#)([^)#\s]+)(#[^)\s]*)?\)", re.MULTILINE | re.DOTALL)
IMAGES = (".png", ".svg")
LANGUAGES = {
    ".rs": "rust",
    ".py": "python",
    ".sh": "bash",
    ".js": "js",
    ".toml": "toml",
    ".yml": "yaml",
    ".yaml": "yaml",
}


def chapters_of(items: list[Any]) -> Iterator[Chapter]:
    """Yields the chapters that have a file, including nested ones."""
    for item in items:
        if isinstance(item, dict) and (chapter := item.get("Chapter")):
            if chapter["path"]:
                yield chapter
            yield from chapters_of(chapter["sub_items"])


def place_of_page(path: str) -> str:
    """Returns the path in the book for a page. Like all other paths here, `path` is relative to the repository."""
    place = path.removeprefix("docs/") if path.startswith("docs/") else f"project/{path}"
    return re.sub(r"(^|/)README\.md$", r"\1index.md", place)


def place_of_source(path: str) -> str:
    # Web servers commonly hide names that begin with a dot.
    return f"source/{path}.md".replace("/.", "/_")


def link(source: str, target: str) -> str:
    """Returns the relative link between two places in the book."""
    return posixpath.relpath(f"/{target}", posixpath.dirname(f"/{source}"))


def rewrite_links(path: str, text: str, pages: set[str], sources: set[str]) -> str:
    """Returns the text of a page with links for the book. Adds the source files that it links to `sources`."""

    def rewrite(found: re.Match[str]) -> str:
        if not found[1]:
            return found[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), found[1]))
        if target in pages or (target.startswith("docs/") and target.endswith(IMAGES)):
            return f"]({link(place_of_page(path), place_of_page(target))}{found[2] or ''})"
        sources.add(target)
        return f"]({link(place_of_page(path), place_of_source(target))})"

    return LINK.sub(rewrite, text)


def source_text(root: Path, path: str, sources: set[str]) -> str:
    """Returns a file as a code block, or a directory as a list of names."""
    if (root / path).is_dir():
        lines = []
        for name in sorted(entry.name for entry in (root / path).iterdir()):
            target = link(place_of_source(path), place_of_source(f"{path}/{name}"))
            lines.append(f"- [`{name}`]({target})" if f"{path}/{name}" in sources else f"- `{name}`")
        return "\n".join(lines)
    text = (root / path).read_text(encoding="utf-8")
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return f"{fence}{LANGUAGES.get(Path(path).suffix, 'text')}\n{text.rstrip()}\n{fence}"


def new_chapter(name: str, place: str, text: str, children: list[Chapter]) -> Chapter:
    chapter = {"name": name, "content": text, "path": place, "source_path": place}
    return {"Chapter": chapter | {"number": None, "sub_items": children, "parent_names": []}}


def appendix(root: Path, sources: set[str]) -> Chapter:
    """Returns the chapter that has a page for each of `sources`."""
    paths = sorted(sources)
    children = [
        new_chapter(path, place_of_source(path), f"# `{path}`\n\n{source_text(root, path, sources)}\n", [])
        for path in paths
    ]
    text = "# Source files\n\nThe manual links to these files and directories of the repository.\n\n"
    text += "".join(f"- [`{path}`]({link('source/index.md', place_of_source(path))})\n" for path in paths)
    return new_chapter("Source files", "source/index.md", text, children)


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return
    context, book = json.load(sys.stdin.buffer)
    root = Path(context["root"])
    chapters = {posixpath.normpath(f"docs/{chapter['path']}"): chapter for chapter in chapters_of(book["items"])}
    pages = set(chapters)
    on_disk = {path.relative_to(root).as_posix() for path in (root / "docs").rglob("*.md")}
    if missing := sorted(on_disk - pages - {"docs/SUMMARY.md"}):
        sys.exit(f"add these pages to docs/SUMMARY.md: {', '.join(missing)}")
    sources: set[str] = set()
    for path, chapter in chapters.items():
        chapter["content"] = rewrite_links(path, chapter["content"], pages, sources)
        chapter["path"] = chapter["source_path"] = place_of_page(path)
    book["items"].append(appendix(root, sources))
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
