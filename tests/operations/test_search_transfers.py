"""What `larder import` and `larder export` do with the definitions of search indexes."""

import pytest

from tests.harness import encode, run_larder
from tests.harness import rdb_writer as rdb
from tests.harness.importing import run_import, serve_copy
from tests.resp.test_json_and_bloom import module_id

INCOMPLETE = 10


def test_the_definitions_in_an_append_only_file_are_imported(tmp_path):
    commands = """
        HSET doc:1 a jam b red; _FT._CREATEIFNX i SCHEMA a TEXT; _FT._ALTERIFNX i SCHEMA ADD b TAG
        _FT._ALIASADDIFNX alias i; FT._CREATEIFNX j SCHEMA a TAG; HSET doc:2 a jam b red; HSET doc:3 a jam b red
        MULTI; DEL doc:3; FT._DROPINDEXIFX j DD _FORCEKEEPDOCS; EXEC; FT._CREATEIFNX bad SCHEMA a GEOSHAPE
    """
    source = tmp_path / "appendonly.aof"
    source.write_bytes(b"".join(encode(*one.split()) for one in commands.strip().replace("\n", ";").split(";")))
    done = run_import(source, tmp_path / "data")
    assert done.returncode == INCOMPLETE, done.stderr
    assert "not imported (1)" in done.stdout
    assert "GEOSHAPE is not supported" in done.stdout
    with serve_copy(tmp_path / "data") as client:
        assert client.call("FT._LIST") == [b"i"]
        assert client.call("FT.SEARCH", "alias", "jam @b:{red}", "NOCONTENT") == [2, b"doc:1", b"doc:2"]


def test_the_definitions_in_an_rdb_file_are_reported(tmp_path):
    source = tmp_path / "dump.rdb"
    note = b"\xf7" + module_id("ft_index0", 1) + b"\x02\x02\x02\0\0"
    source.write_bytes(rdb.file(12, [note, rdb.key("k", 0, rdb.string(b"1"))]))
    done = run_import(source, tmp_path / "data")
    assert done.returncode == INCOMPLETE, done.stderr
    assert "create its search indexes again with FT.CREATE" in done.stdout


@pytest.mark.parametrize("kind", ["rdb", "json"])
def test_an_export_names_the_indexes_that_it_leaves_out(server, tmp_path, kind):
    with server.connect() as client:
        for db, name in ((0, "jars"), (2, "tins")):
            client.pipeline([("SELECT", db), ("HSET", "doc", "a", "x"), ("FT.CREATE", name, "SCHEMA", "a", "TEXT")])
    done = run_larder("export", tmp_path / f"out.{kind}", "--format", kind, "--port", server.port)
    assert done.returncode == 0, done.stderr
    assert "Note: 2 (search indexes are not written; create them again with FT.CREATE): jars, tins" in done.stdout
