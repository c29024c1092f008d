"""Searches at /v1/search."""

from typing import Any
from urllib.parse import urlencode

import pytest

from tests.harness.native_api import Api, assert_problem


@pytest.fixture(autouse=True)
def _jars(api: Api) -> None:
    api.resp("FT.CREATE", "jars", "PREFIX", 1, "jar:", "SCHEMA", "name", "TEXT", "price", "NUMERIC")
    for price in range(12):
        api.resp("HSET", f"jar:{price}", "name", "plum jam" if price % 2 else "honey", "price", price)


def search(api: Api, **parameters: object) -> Any:
    reply = api.request("GET", f"/v1/search/jars?{urlencode(parameters)}")
    assert (reply.status, reply.headers["content-type"]) == (200, "application/json"), reply.body
    return reply.json()


def keys(page: Any) -> list[str]:
    return [result["key"] for result in page["results"]]


def test_the_indexes_of_a_database_are_listed(api: Api) -> None:
    assert [api.request("GET", f"/v1/search?db={db}").json() for db in (0, 1)] == [["jars"], []]


def test_a_query_returns_keys_scores_and_fields(api: Api) -> None:
    page = search(api, query="jam @price:[3 4]")
    assert 0 < page["results"][0].pop("score")
    assert page == {"total": 1, "results": [{"key": "jar:3", "fields": {"name": "plum jam", "price": "3"}}]}
    assert set(search(api, content="false")["results"][0]) == {"key", "score"}
    assert search(api, query="mustard") == {"total": 0, "results": []}
    api.resp("HSET", b"jar:\xff", "name", "mustard")
    assert keys(search(api, query="mustard")) == [{"base64": "amFyOv8="}]


def test_results_are_sorted_and_paged(api: Api) -> None:
    assert keys(search(api, sort="price")) == [f"jar:{price}" for price in range(10)]
    page = search(api, query="jam", sort="price", order="desc", offset=1, limit=2)
    assert (page["total"], keys(page)) == (6, ["jar:9", "jar:7"])
    assert search(api, limit=0) == {"total": 12, "results": []}


def test_the_dialect_decides_what_a_minus_negates(api: Api) -> None:
    assert [search(api, query="-honey jam", dialect=dialect)["total"] for dialect in (1, 2)] == [12, 6]


def test_mistakes_are_named(api: Api) -> None:
    assert_problem(api.request("GET", "/v1/search/absent"), 404, "no such index")
    for parameters, detail in [
        ("query=(jam", "offset"),
        ("query=%zz", "query"),
        ("limit=-1", "limit"),
        ("limit=99999999", "maximum"),
        ("order=desc", "needs sort"),
        ("sort=price&order=up", "asc or desc"),
        ("sort=weight", "weight"),
        ("content=no", "true or false"),
        ("dialect=9", "DIALECT"),
        ("q=jam", "no such parameter"),
    ]:
        assert_problem(api.request("GET", f"/v1/search/jars?{parameters}"), 400, detail)
