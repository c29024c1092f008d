"""Files that disappear between a listing and their use. Each test changes the directory at that very moment."""

import os
import shutil
from pathlib import Path

import pytest

from tests.harness import files


def before_first_use(monkeypatch, owner, name, path, change):
    """Calls `change` when the function `name` is first called for `path`."""
    function, changes = getattr(owner, name), [change]

    def hook(argument, *args, **options):
        if changes and Path(argument) == path:
            changes.pop()()
        return function(argument, *args, **options)

    monkeypatch.setattr(owner, name, hook)


@pytest.mark.parametrize(
    ("method", "read", "expected"),
    [("lstat", files.sizes, 4), ("lstat", files.contents, b"data"), ("read_bytes", files.contents, b"data")],
)
def test_a_renamed_file_is_found_under_its_new_name(tmp_path, monkeypatch, method, read, expected):
    draft, final = tmp_path / "0001.ckpt.tmp", tmp_path / "0001.ckpt"
    draft.write_bytes(b"data")
    before_first_use(monkeypatch, Path, method, draft, lambda: draft.rename(final))
    assert read(tmp_path, "*") == {final: expected}


def test_a_deleted_directory_is_left_out(tmp_path, monkeypatch):
    for name in ("deleted", "kept"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "VOTE").touch()
    before_first_use(monkeypatch, os, "scandir", tmp_path / "deleted", lambda: shutil.rmtree(tmp_path / "deleted"))
    assert files.find(tmp_path, "*/V*") == [tmp_path / "kept/VOTE"]


def test_space_is_counted_once_for_each_file_that_is_left(tmp_path, monkeypatch):
    (tmp_path / "journal").mkdir()
    kept, deleted = tmp_path / "journal/kept", tmp_path / "journal/deleted"
    for path in (kept, deleted):
        path.write_bytes(os.urandom(1 << 16))
    os.link(kept, tmp_path / "link")
    before_first_use(monkeypatch, Path, "lstat", deleted, deleted.unlink)
    assert 1 << 16 <= files.allocated_bytes(tmp_path) < 2 << 16


def test_a_copy_has_a_renamed_file_under_its_new_name(tmp_path, monkeypatch):
    draft, final = tmp_path / "source/TIP.tmp", tmp_path / "source/TIP"
    draft.parent.mkdir()
    draft.write_bytes(b"data")
    before_first_use(monkeypatch, shutil, "copyfile", draft, lambda: draft.rename(final))
    assert os.listdir(files.copy_tree(draft.parent, tmp_path / "copy")) == ["TIP"]
