"""The options, replies and errors of the FT.* commands on one node."""

import json
import math

import pytest
import redis
from redis.commands.search.field import NumericField, TextField
from redis.commands.search.query import Query

from tests.harness import wait_until
from tests.harness.resp import Map, Set
from tests.harness.waiting import WAIT_SECONDS
from tests.search.client import aggregate, count, error, fill, keys, names, pairs, run, search, vector, wait_for_expiry

SCHEMA = (
    "title TEXT WEIGHT 2 body TEXT color TAG SORTABLE price NUMERIC SORTABLE place GEO "
    "v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
)
FIELDS = ("title", "body", "color", "price", "place", "v")
ITEMS = {
    "a": ("Running shoes", "light shoes for the road", "red", 80, "13.40,52.52", vector(0, 0)),
    "b": ("Hiking boots", "heavy boots, not for running", "green", 120, "13.06,52.40", vector(1, 0)),
    "c": ("Road bike", "a light and fast bike", "red", 900, "2.35,48.86", vector(0, 2)),
    "d": ("Rain jacket", "keeps hikers dry on the road", "Navy Blue", 120, "-0.13,51.51", vector(3, 3)),
}
ORIGIN = ("PARAMS", 2, "q", vector(0, 0))


@pytest.fixture
def shop(client):
    """A connection to a database with `ITEMS` in the index `idx`."""
    run(client, f"FT.CREATE idx STOPWORDS 5 a and for on the SCHEMA {SCHEMA}")
    for key, values in ITEMS.items():
        run(client, f"HSET {key}", *(word for pair in zip(FIELDS, values, strict=True) for word in pair))
    return client


def scores(client, query, options=""):
    reply = search(client, query, f"NOCONTENT WITHSCORES {options}")
    return {key: float(score) for key, score in pairs(reply[1:]).items()}


def test_replies_in_resp2(shop):
    total, key, fields = search(shop, "jacket")
    assert (total, key) == (1, b"d")
    assert pairs(fields) == pairs(shop.call("HGETALL", "d"))
    options = "WITHSCORES WITHSORTKEYS SORTBY price DESC RETURN 4 price title AS name LIMIT 0 1"
    assert search(shop, "@color:{red}", options) == [2, b"c", b"1", b"#900", [b"price", b"900", b"name", b"Road bike"]]
    assert search(shop, "@color:{red}", "RETURN 0") == [2, b"a", b"c"]
    assert search(shop, "*", "LIMIT 0 0") == [4]
    assert search(shop, "absent") == [0]
    assert run(shop, "FT.AGGREGATE idx jacket LOAD 1 @price") == [1, [b"price", b"120"]]


def test_replies_in_resp3(shop):
    def reply_of(*results, total):
        head = [b"attributes", [], b"format", b"STRING"]
        return [*head, b"results", list(results), b"total_results", total, b"warning", []]

    run(shop, "HELLO 3")
    reply = run(shop, "FT.SEARCH idx @color:{red} WITHSCORES RETURN 1 price LIMIT 0 1")
    result = [b"id", b"a", b"score", 1.0, b"extra_attributes", [b"price", b"80"], b"values", []]
    assert reply == reply_of(result, total=2)
    [result] = pairs(reply)["results"]
    assert all(isinstance(part, Map) for part in (reply, result, pairs(result)["extra_attributes"]))
    assert run(shop, "FT.SEARCH idx jacket NOCONTENT") == reply_of([b"id", b"d", b"values", []], total=1)
    rows = reply_of([b"extra_attributes", [b"price", b"120"], b"values", []], total=1)
    assert run(shop, "FT.AGGREGATE idx jacket LOAD 1 @price") == rows
    assert run(shop, "FT.AGGREGATE idx jacket LOAD 1 @price WITHCURSOR") == [rows, 0]
    assert isinstance(run(shop, "FT.TAGVALS idx color"), Set)
    assert pairs(pairs(run(shop, "FT.INFO idx"))["attributes"][2])["flags"] == [b"SORTABLE"]
    assert list(pairs(run(shop, "FT.PROFILE idx SEARCH QUERY jacket"))) == ["Results", "Profile"]


def test_redis_py_creates_and_searches_an_index(shared, client):
    with redis.Redis(port=shared.port, protocol=2, socket_timeout=WAIT_SECONDS) as library:
        library.ft("books").create_index([TextField("title"), NumericField("year")])
        run(client, "HSET dune title Dune year 1965")
        result = library.ft("books").search(Query("dune @year:[1900 2000]"))
        assert [(document.id, document.year) for document in result.docs] == [("dune", "1965")]
        assert int(library.ft("books").info()["num_docs"]) == 1


def test_info_has_the_positions_that_clients_read(shop):
    assert count(shop) == 4
    info = pairs(run(shop, "FT.INFO idx"))
    assert info["index_name"] == b"idx"
    assert info["index_definition"][:4] == [b"key_type", b"HASH", b"prefixes", [b""]]
    assert info["attributes"][0] == b"identifier title attribute title type TEXT WEIGHT 2".split()
    assert info["attributes"][5][6:] == [
        *b"algorithm FLAT data_type FLOAT32".split(),
        *(b"dim", 2, b"distance_metric", b"L2"),
    ]
    progress = [info[name] for name in ("num_docs", "indexing", "percent_indexed", "hash_indexing_failures")]
    assert progress == [4, 0, b"1", 0]


@pytest.mark.parametrize(
    ("query", "options", "expected"),
    [
        ("*", "", "abcd"),
        ("ROAD", "", "acd"),
        ("light road", "", "ac"),
        ("boots | bike", "", "bc"),
        ("road -light", "", "d"),
        ("road ~bike", "", "acd"),
        ("@title:road", "", "c"),
        ("road", "INFIELDS 1 body", "ad"),
        ("road", "INKEYS 2 a b", "a"),
        ("run", "", "ab"),
        ("run", "VERBATIM", ""),
        ("the", "", ""),
        ('"light shoes"', "", "a"),
        ('"shoes light"', "INFIELDS 1 body", ""),
        ("@body:(light bike)", "SLOP 0", ""),
        ("@body:(bike light)", "SLOP 1", "c"),
        ("@body:(bike light)", "SLOP 1 INORDER", ""),
        ("hik*", "", "bd"),
        ("*ket", "", "d"),
        ("*oot*", "", "b"),
        ("%bika%", "", "c"),
        ("w'b?ke'", "DIALECT 2", "c"),
        ("-light road", "", "bd"),
        ("-light road", "DIALECT 2", "d"),
        ("@color:{RED | green}", "", "abc"),
        (r"@color:{navy\ blue}", "", "d"),
        ("@color:{gr*}", "", "b"),
        ("@color:{$c}", "PARAMS 2 c green DIALECT 2", "b"),
        ("@price:[80 120]", "", "abd"),
        ("@price:[(80 (900]", "", "bd"),
        ("@price:[-inf 100] | @price:[500 +inf]", "", "ac"),
        ("@price!=120", "DIALECT 2", "ac"),
        ("*", "FILTER price (120 +inf", "c"),
        ("@place:[13.4 52.5 10 km]", "", "a"),
        ("@place:[13.4 52.5 20 mi]", "", "ab"),
        ("*", "GEOFILTER place 0 50 400 km", "cd"),
        ("@unknown:{red}", "", ""),
    ],
)
def test_a_query_finds_its_documents(shop, query, options, expected):
    assert sorted(keys(shop, query, options)) == list(expected)


def test_results_are_sorted_and_paged_and_ties_are_ordered_by_key(shop):
    run(shop, "HSET 0 body nothing")
    assert keys(shop) == list("0abcd")
    assert keys(shop, "*", "SORTBY price") == list("abdc0")
    assert keys(shop, "*", "SORTBY price DESC") == list("cbda0")
    assert keys(shop, "*", "SORTBY title") == list("bdca0")
    assert search(shop, "*", "NOCONTENT SORTBY price LIMIT 1 2") == [5, b"b", b"d"]
    assert search(shop, "*", "NOCONTENT LIMIT 5 10") == [5]
    fill(shop, 20, "'price', n")
    assert len(search(shop, "*", "NOCONTENT")) == 1 + 10


def test_scores_are_bm25_over_the_live_documents(client):
    run(client, "FT.CREATE idx SCHEMA text TEXT")
    for key, text in {"a": "cat dog", "b": "cat cat dog fox", "c": "fox fox fox", "gone": "cat"}.items():
        run(client, f"HSET {key} text", text)
    run(client, "DEL gone")

    def bm25(frequency, length):
        return math.log(1 + 1.5 / 2.5) * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * length / 3))

    assert scores(client, "cat") == pytest.approx({"a": bm25(1, 2), "b": bm25(2, 4)})
    assert keys(client, "cat") == ["b", "a"]
    assert scores(client, "cat=>{$weight: 3}") == pytest.approx({"a": 3 * bm25(1, 2), "b": 3 * bm25(2, 4)})
    assert scores(client, "cat", "SCORER DISMAX") == {"a": 1, "b": 2}
    assert scores(client, "cat", "SCORER DOCSCORE") == {"a": 1, "b": 1}


def test_matches_are_highlighted_and_summarized(shop):
    assert search(shop, "run", "INKEYS 1 a RETURN 1 title HIGHLIGHT")[2] == [b"title", b"<b>Running</b> shoes"]
    options = "RETURN 1 body SUMMARIZE LEN 3 SEPARATOR ~ HIGHLIGHT TAGS [ ]"
    assert search(shop, "dry", options)[2] == [b"body", b"hikers [dry] on~"]


def test_the_options_of_fields(client):
    fields = "t TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY INDEXMISSING x AS text TEXT NOSTEM n NUMERIC SORTABLE NOINDEX"
    run(client, f"FT.CREATE idx SCHEMA {fields}")
    run(client, "HSET a t 'One; two,three' x running n 3")
    run(client, "HSET b t '' x run n 2")
    run(client, "HSET c n 1")
    for query, expected in [
        ("@t:{One}", "a"),
        ("@t:{one}", ""),
        (r"@t:{two\,three}", "a"),
        ('@t:{""}', "b"),
        ("ismissing(@t)", "c"),
        ("@text:run", "b"),
        ("@n:[1 3]", ""),
    ]:
        assert keys(client, query, "DIALECT 2") == list(expected), query
    assert keys(client, "*", "SORTBY n") == list("cba")


def test_an_index_has_the_keys_with_its_prefixes_type_and_filter(client):
    for key, age in {"a:1": 30, "a:2": 10, "b:1": 40, "c:1": 50}.items():
        run(client, f"HSET {key} age {age}")
    run(client, "SET a:string 20")
    run(client, "JSON.SET a:json $", '{"age":20}')
    run(client, "FT.CREATE idx ON HASH PREFIX 2 a: b: FILTER @age>=18 SCHEMA age NUMERIC")
    assert keys(client) == ["a:1", "b:1"]
    run(client, "HINCRBY a:2 age 10")
    run(client, "HINCRBY b:1 age -30")
    assert keys(client) == ["a:1", "a:2"]


@pytest.mark.parametrize(
    ("condition", "expected"),
    [("!(@state=='old')", "ab"), ("@state!='old'", "b"), ("@state<5||@age==1", "a"), ("@state==@other", "")],
)
def test_the_filter_of_an_index_finds_a_comparison_with_a_missing_field_false(client, condition, expected):
    for document in ("a age 1", "b state 7", "c state old"):
        run(client, f"HSET {document}")
    assert client.call("FT.CREATE", "idx", "FILTER", condition, "SCHEMA", "age", "NUMERIC") == b"OK"
    assert keys(client) == list(expected)


def test_a_division_by_zero_is_infinite(client):
    run(client, "FT.CREATE idx SCHEMA n NUMERIC SORTABLE")
    run(client, "HSET a n -5")
    assert run(client, "FT.AGGREGATE idx * APPLY @n/0 AS quotient")[1][-2:] == [b"quotient", b"-inf"]


def test_a_field_may_be_added_without_asking_for_a_scan(client):
    run(client, "FT.CREATE idx SCHEMA prompt TEXT")
    assert run(client, "FT.ALTER idx SKIPINITIALSCAN SCHEMA ADD model TAG") == b"OK"
    run(client, "HSET a prompt hello model small")
    assert keys(client, "@model:{small}") == ["a"]
    assert "Invalid field type" in error(client, "FT.ALTER idx SKIPINITIALSCAN SCHEMA ADD other")


def test_a_short_word_finds_its_other_forms(client):
    run(client, "FT.CREATE idx SCHEMA text TEXT")
    for word in ("flies", "fly", "flying", "flow"):
        run(client, f"HSET {word} text {word}")
    assert sorted(keys(client, "fly")) == ["flies", "fly", "flying"]


def test_a_language_chooses_the_stemmer(client):
    run(client, "FT.CREATE idx LANGUAGE german SCHEMA text TEXT")
    run(client, "HSET a text Häuser")
    assert keys(client, "haus") == keys(client, "HÄUSER") == ["a"]


def test_json_documents(client):
    fields = (
        "$.name AS name TEXT $.tags[*] AS tags TAG $.sold AS sold TAG $.size.cm AS cm NUMERIC $.place AS place GEO "
        "$.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    )
    run(client, f"FT.CREATE idx ON JSON SCHEMA {fields}")
    lamp = {"name": "desk lamp", "tags": ["a,b", "c"], "sold": True, "size": {"cm": 40}, "place": "1,2", "v": [3, 4]}
    text = json.dumps(lamp, separators=(",", ":")).encode()
    run(client, "JSON.SET lamp $", text)
    run(client, "JSON.SET desk $", '{"name":"desk","sold":false,"size":{"cm":null}}')
    assert search(client, "lamp") == [1, b"lamp", [b"$", text]]
    for query in [r"@tags:{a\,b}", "@sold:{true}", "@cm:[40 40]", "@place:[1 2 1 m]"]:
        assert keys(client, query) == ["lamp"], query
    assert search(client, "lamp", "RETURN 2 name $.size")[2] == [b"name", b"desk lamp", b"$.size", b'{"cm":40}']
    assert search(client, "lamp", "RETURN 1 tags DIALECT 3")[2] == [b"tags", b'["a,b","c"]']
    assert search(client, "*=>[KNN 2 @v $q AS d]", "RETURN 1 d DIALECT 2", *ORIGIN) == [1, b"lamp", [b"d", b"25"]]
    run(client, "JSON.NUMINCRBY lamp $.size.cm 2")
    run(client, "JSON.ARRAPPEND lamp $.tags", '"new"')
    run(client, "JSON.DEL lamp $.name")
    assert keys(client, "@cm:[42 42] @tags:{new}") == ["lamp"]
    assert keys(client, "desk") == ["desk"]


def test_the_nearest_vectors_under_a_filter_and_within_a_range(shop):
    options = "RETURN 1 __v_score DIALECT 2"
    expected = [2, b"a", [b"__v_score", b"0"], b"c", [b"__v_score", b"4"]]
    assert search(shop, "(light)=>[KNN 3 @v $q]", options, *ORIGIN) == expected
    assert keys(shop, "*=>[KNN 3 @v $q]", "SORTBY price DESC DIALECT 2", *ORIGIN) == list("cba")
    within = "@v:[VECTOR_RANGE 4 $q]=>{$YIELD_DISTANCE_AS: d}"
    assert keys(shop, within, "SORTBY d DESC DIALECT 2", *ORIGIN) == list("cba")
    assert "blob size (4)" in error(shop, "FT.SEARCH idx '*=>[KNN 1 @v $q]' DIALECT 2 PARAMS 2 q", vector(0))


@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
@pytest.mark.parametrize("element", ["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"])
def test_every_vector_type_has_every_metric(client, algorithm, element):
    def encode(*numbers):
        if element == "BFLOAT16":
            return b"".join(vector(number)[2:] for number in numbers)
        codes = {"FLOAT32": "f", "FLOAT64": "d", "FLOAT16": "e", "INT8": "b", "UINT8": "B"}
        return vector(*numbers, code=codes[element])

    run(client, "HSET a v", encode(3, 4))
    run(client, "HSET b v", encode(1, 0))
    for metric, expected in {"L2": {"b": 1, "a": 17}, "IP": {"a": -5, "b": -1}, "COSINE": {"b": 0, "a": 0.4}}.items():
        run(client, f"FT.CREATE {metric} SCHEMA v VECTOR {algorithm} 6 TYPE {element} DIM 2 DISTANCE_METRIC {metric}")
        reply = search(client, "*=>[KNN 2 @v $q AS d]", "RETURN 1 d DIALECT 2 PARAMS 2 q", encode(2, 0), index=metric)
        distances = {key: float(distance) for key, (_, distance) in pairs(reply[1:]).items()}
        assert list(distances) == list(expected)
        assert distances == pytest.approx(expected, abs=0.01)


@pytest.mark.parametrize("field", ["price", "place", "v"])
def test_a_bad_value_excludes_its_document_but_is_written(shop, field):
    value = shop.call("HGET", "a", field)
    assert shop.call("HSET", "a", field, "bad") == 0
    assert keys(shop) == list("bcd")
    info = pairs(run(shop, "FT.INFO idx"))
    assert (info["hash_indexing_failures"], pairs(info["Index Errors"])["last indexing error key"]) == (1, b"a")
    assert shop.call("HSET", "a", field, value) == 0
    assert keys(shop) == list("abcd")


@pytest.mark.parametrize(
    ("reducer", "expected"),
    [
        ("COUNT 0", b"4"),
        ("COUNT_DISTINCT 1 @price", b"3"),
        ("COUNT_DISTINCTISH 1 @color", b"3"),
        ("SUM 1 @price", b"1220"),
        ("MIN 1 @price", b"80"),
        ("MAX 1 @price", b"900"),
        ("AVG 1 @price", b"305"),
        ("STDDEV 1 @price", b"397.114593033"),
        ("QUANTILE 2 @price 0.5", b"120"),
        ("TOLIST 1 @price", [b"80", b"120", b"900"]),
        ("FIRST_VALUE 4 @title BY @price DESC", b"Road bike"),
    ],
)
def test_a_reducer(shop, reducer, expected):
    assert aggregate(shop, "*", f"GROUPBY 0 REDUCE {reducer} AS result") == [{"result": expected}]


def test_the_steps_of_an_aggregation_run_in_order(shop):
    steps = (
        "GROUPBY 1 @color REDUCE SUM 1 @price AS sum APPLY @sum/8 AS part FILTER @part>10 SORTBY 4 @sum DESC @color ASC"
    )
    assert aggregate(shop, "*", f"{steps} LIMIT 0 2") == [
        {"color": b"red", "sum": b"980", "part": b"122.5"},
        {"color": b"green", "sum": b"120", "part": b"15"},
    ]
    [row] = aggregate(shop, "bike", "LOAD 2 @__key @title APPLY 'upper(substr(@title, 0, 4))' AS word")
    assert row == {"__key": b"c", "title": b"Road bike", "word": b"ROAD"}
    assert aggregate(shop, "bike", "LOAD *") == [pairs(shop.call("HGETALL", "c"))]
    [row] = aggregate(shop, "bike", "ADDSCORES")
    assert float(row["__score"]) == pytest.approx(scores(shop, "bike")["c"])
    assert aggregate(shop, "*=>[KNN 2 @v $q AS d]", "DIALECT 2", *ORIGIN) == [{"d": b"0"}, {"d": b"1"}]
    [row] = aggregate(shop, "*", "GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @price 2 AS sample")
    assert len(row["sample"]) == 2 and set(row["sample"]) <= {b"80", b"120", b"900"}


def test_a_cursor_returns_the_rows_of_its_first_moment(shared, client):
    run(client, "FT.CREATE idx SCHEMA n NUMERIC")
    fill(client, 25, "'n', n")
    first, cursor = run(client, "FT.AGGREGATE idx * SORTBY 1 @n WITHCURSOR COUNT 10")
    run(client, "DEL doc:15 doc:25")
    second, same = run(shared, f"FT.CURSOR READ idx {cursor} COUNT 12")
    third, end = run(client, f"FT.CURSOR READ idx {cursor}")
    assert (len(first[1:]), len(second[1:]), same, end) == (10, 12, cursor, 0)
    assert first[1:] + second[1:] + third[1:] == [[b"n", b"%d" % n] for n in range(1, 26)]
    assert "Cursor not found" in error(client, f"FT.CURSOR READ idx {cursor}")


def test_a_cursor_ends_when_it_is_deleted_or_idle(shop):
    _, deleted = run(shop, "FT.AGGREGATE idx * WITHCURSOR COUNT 1")
    _, idle = run(shop, "FT.AGGREGATE idx * WITHCURSOR COUNT 1 MAXIDLE 5")
    assert run(shop, f"FT.CURSOR DEL idx {deleted}") == b"OK"
    wait_for_expiry(shop, 5)
    for cursor in (deleted, idle):
        assert "Cursor not found" in error(shop, f"FT.CURSOR READ idx {cursor}")


def test_an_alias_names_one_index_until_that_is_dropped(shop):
    run(shop, "FT.CREATE other PREFIX 1 a SCHEMA title TEXT")
    run(shop, "FT.ALIASADD current idx")
    assert count(shop, index="current") == 4
    assert pairs(run(shop, "FT.INFO current"))["index_name"] == b"idx"
    assert "exists" in error(shop, "FT.ALIASADD current other")
    assert error(shop, "FT.ALIASADD second absent")
    run(shop, "FT.ALIASUPDATE current other")
    assert keys(shop, index="current") == ["a"]
    assert names(shop) == ["idx", "other"]
    run(shop, "FT.ALIASDEL current")
    assert error(shop, "FT.SEARCH current *") and error(shop, "FT.ALIASDEL current")
    run(shop, "FT.ALIASADD current other")
    run(shop, "FT.DROPINDEX other")
    run(shop, "FT.CREATE other SCHEMA title TEXT")
    assert error(shop, "FT.SEARCH current *")


def test_alter_indexes_a_new_field_of_the_existing_documents(shop):
    run(shop, "HSET b stock 7")
    run(shop, "FT.ALIASADD current idx")
    assert run(shop, "FT.ALTER idx SCHEMA ADD stock NUMERIC") == b"OK"
    run(shop, "HSET c stock 8")
    assert keys(shop, "@stock:[1 10]", index="current") == ["b", "c"]
    assert "Duplicate field" in error(shop, "FT.ALTER idx SCHEMA ADD other TAG stock TAG")
    assert len(pairs(run(shop, "FT.INFO idx"))["attributes"]) == len(FIELDS) + 1


@pytest.mark.parametrize(
    ("command", "left"),
    [("FT.DROPINDEX idx", 3), ("FT.DROPINDEX idx DD", 2), ("FT.DROP idx", 2), ("FT.DROP idx KEEPDOCS", 3)],
)
def test_dropping_an_index_deletes_at_most_its_documents(client, command, left):
    run(client, "FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC")
    run(client, "HSET doc:1 n 1")
    run(client, "HSET other n 1")
    run(client, "SET doc:string 1")
    assert run(client, command) == b"OK"
    assert (names(client), client.call("DBSIZE"), client.call("EXISTS", "other", "doc:string")) == ([], left, 2)


def test_explain_profile_and_tagvals(shop):
    lines = [b"INTERSECT {", b"  bike", b"  NUMERIC {1.000000 <= @price <= 2.000000}", b"}"]
    assert run(shop, "FT.EXPLAIN idx 'bike @price:[1 2]' VERBATIM").splitlines() == lines
    assert run(shop, "FT.EXPLAINCLI idx 'bike @price:[1 2]' VERBATIM")[:4] == lines
    result, profile = run(shop, "FT.PROFILE idx SEARCH QUERY bike NOCONTENT")
    assert result == [1, b"c"] and list(pairs(profile)) == ["Shards", "Coordinator"]
    assert run(shop, "FT.PROFILE idx AGGREGATE QUERY bike LOAD 1 @price")[0] == [1, [b"price", b"900"]]
    run(shop, "DEL b")
    assert run(shop, "FT.TAGVALS idx color") == [b"navy blue", b"red"]
    assert "not a tag field" in error(shop, "FT.TAGVALS idx price")


def test_an_absent_index_has_the_errors_that_clients_expect(shop):
    assert error(shop, "FT.DROPINDEX absent") == "Unknown index name"
    assert "index not found" in error(shop, "FT.INFO absent").lower()
    assert "no such index" in error(shop, "FT.SEARCH absent *").lower()
    assert "Index already exists" in error(shop, "FT.CREATE idx SCHEMA n NUMERIC")


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("FT.SEARCH idx 'red (shoes'", "Syntax error at offset 10 near the end"),
        ("FT.SEARCH idx 'red ]shoes'", "Syntax error at offset 4 near ]shoes"),
        ("FT.SEARCH idx '@price:[1 x]'", "at offset 10 near x]"),
        ("FT.SEARCH idx 'red @size:big' DIALECT 2", "Unknown field at offset 5 near size"),
        ("FT.SEARCH idx $word DIALECT 2", "No such parameter `word`"),
        ("FT.SEARCH idx * DIALECT 5", "DIALECT requires"),
        ("FT.SEARCH idx * LIMIT 0 -1", "Bad arguments for LIMIT"),
        ("FT.SEARCH idx * SORTBY size", "Property `size`"),
        ("FT.SEARCH idx * RETURN 2 title", "Bad arguments for RETURN"),
        ("FT.SEARCH idx * QUICKLY", "Unknown argument `QUICKLY`"),
        ("FT.SEARCH idx", "wrong number of arguments"),
        ("FT.AGGREGATE idx * APPLY '1 + )' AS x", "at offset 4"),
        ("FT.AGGREGATE idx * APPLY upper(@title) AS x", "add LOAD 1 @title"),
        ("FT.CREATE new PREFIX 1 a", "No schema found"),
        ("FT.CREATE new SCHEMA a WORDS", "Invalid field type for field `a`"),
        ("FT.CREATE new SCHEMA a TAG a TEXT", "Duplicate field"),
        ("FT.CREATE new ON JSON SCHEMA $[ TAG", "Invalid JSONPath"),
        ("FT.CREATE new SCHEMA v VECTOR FLAT 2 DIM 2", "Missing mandatory parameter"),
        ("FT.CREATE new TEMPORARY 5 SCHEMA a TAG", "TEMPORARY is not supported"),
        ("FT.CREATE new SKIPINITIALSCAN SCHEMA a TAG", "SKIPINITIALSCAN is not supported"),
        ("FT.CREATE new LANGUAGE_FIELD l SCHEMA a TAG", "LANGUAGE_FIELD is not supported"),
        ("FT.CREATE new SCHEMA a TEXT PHONETIC dm:en", "PHONETIC is not supported"),
        ("FT.CREATE new SCHEMA a GEOSHAPE", "GEOSHAPE is not supported"),
        ("FT.CREATE new SCHEMA a VECTOR SVS-VAMANA 0", "SVS-VAMANA is not supported"),
        ("FT.SEARCH idx * WITHPAYLOADS", "WITHPAYLOADS is not supported"),
        ("FT.SEARCH idx * EXPLAINSCORE", "EXPLAINSCORE is not supported"),
        ("FT.SEARCH idx * SCORER HAMMING", "SCORER HAMMING is not supported"),
        ("FT.AGGREGATE idx * GROUPBY 0 REDUCE MODE 0", "MODE is not supported"),
        ("FT.HYBRID idx SEARCH bike", "FT.HYBRID"),
        ("FT.SUGADD words bike 1", "FT.SUGADD"),
        ("FT.SPELLCHECK idx bika", "FT.SPELLCHECK"),
        ("FT.SYNUPDATE idx 1 bike cycle", "FT.SYNUPDATE"),
    ],
)
def test_an_error_names_its_cause_and_changes_nothing(shop, command, expected):
    assert expected in error(shop, command)
    assert (names(shop), count(shop)) == (["idx"], 4)


def test_the_size_of_queries_and_schemas_is_limited(shop):
    assert "Too many levels" in error(shop, "FT.SEARCH idx", "(" * 5000)
    assert "at most 10000 words" in error(shop, "FT.SEARCH idx", "x " * 10_001)
    assert "at most 1048576 bytes" in error(shop, "FT.SEARCH idx", "x" * (1 << 20) + "x")
    assert "at most 1024 fields" in error(shop, "FT.CREATE new SCHEMA " + " ".join(f"f{n} TAG" for n in range(1025)))
    assert "search-max-search-results" in error(shop, "FT.SEARCH idx * LIMIT 0 1000001")
    assert keys(shop, "(" * 190 + "bike" + ")" * 190) == ["c"]
    assert search(shop, "@color:{" + "x|" * 10_000 + "green}", "NOCONTENT") == [1, b"b"]


def test_the_settings_apply_to_the_next_search(server):
    run(server, "FT.CREATE idx SCHEMA text TEXT")
    run(server, "HSET a text cat")
    assert keys(server, "-dog fox") == ["a"]
    run(server, "CONFIG SET search-default-dialect 2")
    assert keys(server, "-dog fox") == []
    assert run(server, "FT.CONFIG GET DEFAULT_DIALECT") == [[b"DEFAULT_DIALECT", b"2"]]
    run(server, "FT.CONFIG SET TIMEOUT 4321")
    assert run(server, "CONFIG GET search-timeout") == [b"search-timeout", b"4321"]
    assert error(server, "FT.CONFIG SET DEFAULT_DIALECT 9")
    run(server, "CONFIG SET search-max-search-results 5")
    assert search(server, "*", "NOCONTENT LIMIT 0 5") == [1, b"a"]
    assert "exceeds maximum of 5" in error(server, "FT.SEARCH idx * LIMIT 1 5")


def test_a_search_stops_at_its_timeout(client):
    run(client, "FT.CREATE idx SCHEMA text TEXT")
    fill(client, 4000, "'text', 'word' .. n")
    wait_until(lambda: pairs(run(client, "FT.INFO idx"))["indexing"] == 0, "the index is built")
    # Each of the patterns is compared with each of the words.
    query = "|".join(f"%%%other{n}%%%" for n in range(3000))
    assert "Timeout limit was reached" in error(client, "FT.SEARCH idx", query, "TIMEOUT", 1)
    assert count(client) == 4000
