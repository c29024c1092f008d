"""The ways in which editors and shells save a text."""

from collections.abc import Callable

MARK = "\ufeff"
SAVED: dict[str, Callable[[str], bytes]] = {
    "utf-8 with a mark": lambda text: (MARK + text).encode(),
    "utf-16le with crlf": lambda text: (MARK + text).replace("\n", "\r\n").encode("utf-16-le"),
    "utf-16be": lambda text: (MARK + text).encode("utf-16-be"),
}
