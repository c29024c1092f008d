"""Large documents and repetitive queries take neither memory nor work out of proportion."""

import pytest

from tests.search.client import aggregate, count, error, fill, pairs, run, wait_for_expiry

MIB = 1 << 20


def info(client):
    return pairs(run(client, "FT.INFO idx"))


def test_a_checkpoint_keeps_the_index_of_a_small_database(client):
    run(client, "FT.CREATE idx SCHEMA n NUMERIC")
    run(client, "HSET doc:1 n none")
    run(client, "DEL doc:1")
    run(client, "HSET doc:2 n 2")
    run(client, "SAVE")
    assert count(client) == 1
    # A new build would not meet the deleted document.
    assert info(client)["hash_indexing_failures"] == 1


def test_each_use_of_a_parameter_counts_towards_its_limit(client):
    run(client, "FT.CREATE idx SCHEMA g TAG t TEXT")
    options = ("PARAMS", 2, "p", "x" * MIB, "DIALECT", 2)
    assert run(client, "FT.SEARCH idx", "@g:{$p|$p}", *options) == [0]
    for query in ("@g:{" + "|".join(["$p"] * 17) + "}", "$p " * 17, "w'$p' " * 17):
        assert "counting each use" in error(client, "FT.SEARCH idx", query, *options)


def test_format_holds_few_copies_of_a_field(client):
    run(client, "FT.CREATE idx SCHEMA t TAG")
    run(client, "HSET doc:1 t", "x" * 200_000)
    assert aggregate(client, "*", """LOAD 1 @t APPLY "strlen(format('%s%s',@t,@t))" AS n""")[0]["n"] == b"400000"
    assert "`format`" in error(client, "FT.AGGREGATE idx * LOAD 1 @t APPLY", "format(''" + ",@t" * 100 + ")", "AS", "n")


def test_the_filter_of_an_index_reads_each_field_once(start_server):
    server = start_server()
    run(server, "FT.CREATE idx FILTER", "||".join(["@t"] * 4000), "SCHEMA", "n", "NUMERIC")
    before = server.rss_bytes("VmHWM")
    run(server, "HSET doc:1 t", "x" * 100_000)
    assert count(server) == 1
    assert server.rss_bytes("VmHWM") - before < 100 * MIB
    fields = "||".join(f"@f{number}" for number in range(65))
    assert "at most 64 fields" in error(server, "FT.CREATE other FILTER", fields, "SCHEMA", "n", "NUMERIC")


def test_a_phrase_is_found_only_in_its_field_of_a_repetitive_document(client):
    run(client, "FT.CREATE idx SCHEMA t TEXT u TEXT")
    run(client, "HSET doc:1 u 'y x' t", "x y " * 60_000)
    assert [count(client, query) for query in ('@u:"x y"', '@u:"y x"', '@t:"x y"')] == [0, 1, 1]


def test_expired_fields_are_indexed_once_before_they_are_removed(start_server):
    server = start_server("--enable-debug-command yes")
    run(server, "DEBUG SET-ACTIVE-EXPIRE 0")
    run(server, "FT.CREATE idx SCHEMA early TAG late TAG")
    fill(server, 2000, "'early', 'x', 'late', 'x', 'lasting', 'x'")
    script = "for n = 1, 2000 do redis.call('HPEXPIRE', 'doc:' .. n, 1, 'FIELDS', 1, 'early') end"
    run(server, "HPEXPIRE doc:1 500 FIELDS 1 late")
    run(server, "EVAL", script, 0)
    wait_for_expiry(server, 1)
    assert count(server, "@early:{x}") == 0
    wait_for_expiry(server, 500)
    assert count(server, "@late:{x}") == 1999


@pytest.mark.parametrize("kind", ["TEXT", "TAG SEPARATOR ' '"])
def test_old_versions_of_a_large_document_are_freed_among_small_ones(client, kind):
    run(client, f"FT.CREATE idx SCHEMA t {kind}")
    fill(client, 2000, "'t', 'small'")
    sizes = []
    for version in range(20):
        run(client, "HSET large t", " ".join(f"w{number}_{version}" for number in range(5000)))
        sizes.append(float(info(client)["total_index_memory_sz_mb"]))
    assert max(sizes) < 3 * sizes[0]
    run(client, "DEL large")
    assert float(info(client)["total_index_memory_sz_mb"]) < sizes[0]
