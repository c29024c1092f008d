"""s3fs-fuse mounts a bucket as a file system."""

import contextlib
import os
import random
import shutil
import stat
import subprocess

import pytest

from tests.harness import wait_until
from tests.harness.s3_requests import contents, url_of
from tests.harness.s3_server import KEY, SECRET, S3Server

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(
        not shutil.which("s3fs") or not os.access("/dev/fuse", os.R_OK | os.W_OK),
        reason="s3fs or FUSE is not available",
    ),
]


@contextlib.contextmanager
def mounted(server, directory):
    """Each mount has empty caches, so it shows what the server has stored."""
    root, passwords, log = directory / "mount", directory / "passwords", directory / "log"
    root.mkdir(exist_ok=True)
    passwords.touch(0o600)
    passwords.write_text(f"{KEY}:{SECRET}\n")
    options = f"passwd_file={passwords},url={url_of(server, '')},endpoint=us-east-1,use_path_request_style,use_xattr"
    # Large files are also copied in parts.
    command = ["s3fs", "box", root, "-f", "-o", f"{options},multipart_copy_size=10,singlepart_copy_limit=20"]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as s3fs:
        try:
            wait_until(lambda: s3fs.poll() is not None or root.is_mount())
            if s3fs.poll() is not None and any(word in log.read_text() for word in ("fuse:", "fusermount:")):
                pytest.skip(f"FUSE cannot mount: {log.read_text().splitlines()[-1]}")
            assert root.is_mount(), log.read_text()
            yield root
        finally:
            # s3fs unmounts before it exits.
            s3fs.terminate()


def test_ordinary_file_operations(start_server, tmp_path):
    server = start_server(kind=S3Server, password="password")
    server.client().create_bucket(Bucket="box")
    large = bytearray(random.Random(1).randbytes(32 << 20))
    with mounted(server, tmp_path) as root:
        (root / "old/empty").mkdir(parents=True)
        text, binary = root / "old/a b+ü.txt", root / "large"
        text.write_text("replaced")
        text.write_text("one\n")
        with text.open("a") as file:
            file.write("two\nthree\n")
        # s3fs 1.90 loses the contents of a file that it truncates without opening it, with any server.
        with text.open("r+") as file:
            file.truncate(8)
        text.chmod(0o640)
        os.chown(text, os.getuid(), os.getgid())
        os.setxattr(text, "user.color", b"blue")
        os.utime(text, (1_700_000_000, 1_700_000_000))
        shutil.copy2(text, root / "copy")
        (root / "link").symlink_to("copy")
        (root / "touched").touch()
        (root / "old").chmod(0o750)
        (root / "old").rename(root / "new")
        binary.write_bytes(large)
    with mounted(server, tmp_path) as root:
        with binary.open("r+b") as file:
            file.seek(6 << 20)
            file.write(b"changed")
        large[6 << 20 : (6 << 20) + 7] = b"changed"
        binary.chmod(0o600)
        binary.rename(root / "moved")
    with mounted(server, tmp_path) as root:
        assert sorted(os.listdir(root)) == ["copy", "link", "moved", "new", "touched"]
        assert sorted(os.listdir(root / "new")) == ["a b+ü.txt", "empty"]
        for path in (root / "new/a b+ü.txt", root / "link"):
            assert (path.read_text(), path.stat().st_mtime) == ("one\ntwo\n", 1_700_000_000)
            assert os.getxattr(path, "user.color") == b"blue"
        assert [stat.S_IMODE((root / name).stat().st_mode) for name in ("copy", "moved", "new")] == [
            0o640,
            0o600,
            0o750,
        ]
        assert (root / "moved").read_bytes() == large
        shutil.rmtree(root / "new")
        for name in os.listdir(root):
            (root / name).unlink()
    assert contents(server.client(), "box") == {}
