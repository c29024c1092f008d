"""How a text is split into words. Redis joins the words around a line break or a backslash, and a reader does not."""

import itertools

import pytest

from tests.search.client import fill, keys, run, search

JOINTS = ["\n", "\r\n", "\n\n", "\x0c", "\x7f", "\\", "\\\n", "\\\t"]


@pytest.fixture
def index(client):
    run(client, "FT.CREATE idx SCHEMA t TEXT tag TAG")
    return client


@pytest.mark.parametrize("dialect", ["DIALECT 1", "DIALECT 2"])
@pytest.mark.parametrize("joint", JOINTS)
def test_both_readings_of_a_text_are_found(index, joint, dialect):
    run(index, "HSET joined t", f"old king{joint}of{joint}Hill road")
    run(index, "HSET apart t", "old king of hill road")
    for query in ["king", "hill", '"old king of hill road"', f'"king{joint}of{joint}hill"']:
        assert sorted(keys(index, f"@t:({query})", dialect)) == ["apart", "joined"], query
    assert sorted(keys(index, "king road", f"SLOP 1 INORDER {dialect}")) == ["apart", "joined"]
    for query in ["kingofhill", '"old kingofhill road"', '"kingofhill road"', '"old kingofhill"']:
        assert keys(index, f"@t:({query})", dialect) == ["joined"], query
        assert keys(index, f"-@t:({query})", dialect) == ["apart"], query
    for query in ["kingof", '"hill kingofhill"', '"kingofhill king"', '"old road"']:
        assert keys(index, query, dialect) == [], query


def test_a_word_of_a_query_may_have_a_line_break(index):
    run(index, "HSET doc t", "first\nsecond")
    assert keys(index, "first\\\nsecond") == ["doc"]
    assert keys(index, "@t:$word", "DIALECT 2 PARAMS 2 word", "first\nsecond") == ["doc"]
    assert keys(index, "@t:$word", "DIALECT 2 PARAMS 2 word", "\n") == []


def test_an_underscore_may_be_escaped(index):
    run(index, "HSET doc t 'user_name _ x' tag a_b")
    for query in [r"user\_name", r'"user\_name \_ x"', r"user\_n*", r"@tag:{a\_b}"]:
        assert keys(index, query) == ["doc"], query


@pytest.mark.parametrize("scorer", ["BM25STD", "TFIDF", "TFIDF.DOCNORM"])
@pytest.mark.parametrize("query", ["bike", "red*"])
def test_a_line_break_changes_no_score(index, query, scorer):
    for key, text in [("one", "red\nbike shop"), ("other", "red bike shop"), ("stopwords", "of\nthe")]:
        run(index, f"HSET {key} t", text)
    _, _, one, _, other = search(index, query, f"NOCONTENT WITHSCORES SCORER {scorer}")
    assert one == other
    assert search(index, "ofthe", f"NOCONTENT WITHSCORES SCORER {scorer}") == [1, b"stopwords", b"0"]


@pytest.mark.parametrize(
    ("query", "marked"),
    [
        ("redbike", b"a <b>red\nbike</b> shop"),
        ("red*", b"a <b>red</b>\nbike shop"),
        ("shop", b"a red\nbike <b>shop</b>"),
    ],
)
def test_the_reading_that_matched_is_highlighted(index, query, marked):
    run(index, "HSET doc t", "a red\nbike shop")
    assert search(index, query, "HIGHLIGHT") == [1, b"doc", [b"t", marked]]


def test_both_readings_outlast_the_removal_of_old_words(index):
    for turn in range(3):
        fill(index, 5000, f"'t', 'turn{turn}x' .. n .. ' red\\nbike ' .. n")
        assert keys(index, f"turn{turn}x7") == ["doc:7"]
    for words, number in itertools.product(["red bike", "redbike"], [1, 2500, 5000]):
        assert keys(index, f'"turn2x{number} {words} {number}"') == [f"doc:{number}"]
