"""Packs `larder_server` and a binary into a wheel, for `cargo xtask dist`. It needs only the standard library.

usage: build_wheel.py BINARY WHEEL LICENCE_FILE...

The name of WHEEL has the version and the tag. Source: "Binary distribution format" of the Python packaging specifications.
"""

import base64
import hashlib
import stat
import sys
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
METADATA = """\
Metadata-Version: 2.1
Name: larder-server
Version: {version}
Summary: Larder for development and tests: Redis, RabbitMQ and S3 in one binary, with a pytest fixture
License: Apache-2.0
Classifier: Framework :: Pytest
Requires-Python: >=3.9
"""
WHEEL = "Wheel-Version: 1.0\nGenerator: larder\nRoot-Is-Purelib: false\nTag: {tag}\n"
ENTRY_POINTS = "[pytest11]\nlarder = larder_server.pytest_plugin\n"


def record_line(path: str, contents: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(contents).digest()).rstrip(b"=").decode()
    return f"{path},sha256={digest},{len(contents)}\n"


def build(binary: Path, wheel: Path, licences: list[Path]) -> None:
    name, version, tag = wheel.stem.split("-", 2)
    info, script = f"{name}-{version}.dist-info", f"{name}-{version}.data/scripts/larder"
    files = {f"{name}/{path.name}": path.read_bytes() for path in sorted((HERE / name).iterdir()) if path.is_file()}
    files[script] = binary.read_bytes()
    files |= {f"{info}/{path.name}": path.read_bytes() for path in licences}
    files[f"{info}/METADATA"] = METADATA.format(version=version).encode()
    files[f"{info}/WHEEL"] = WHEEL.format(tag=tag).encode()
    files[f"{info}/entry_points.txt"] = ENTRY_POINTS.encode()
    files[f"{info}/RECORD"] = "".join([*map(record_line, files, files.values()), f"{info}/RECORD,,\n"]).encode()
    with zipfile.ZipFile(wheel, "w") as archive:
        for path, contents in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | (0o755 if path == script else 0o644)) << 16
            archive.writestr(entry, contents, zipfile.ZIP_DEFLATED)


if __name__ == "__main__":
    build(Path(sys.argv[1]), Path(sys.argv[2]), [Path(name) for name in sys.argv[3:]])
