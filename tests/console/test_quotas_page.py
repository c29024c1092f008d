"""Quotas in the console."""

import re

from playwright.sync_api import Locator, Page, expect

from tests.harness import wait_until
from tests.harness.console import Console


def quota_row(page: Page, name: str) -> Locator:
    return page.get_by_role("table", name="Quotas").get_by_role("row", name=name)


def test_the_overview_marks_full_quotas(console: Console) -> None:
    server = console.server
    for bucket, used in {"roomy": 250, "tight": 850, "refusing": 950, "exact": 1000}.items():
        server.call("BLOB", "CREATE", bucket)
        server.call("BLOB", "PUT", bucket, "a", "x" * used)
        server.call("QUOTA", "SET", "bucket-bytes", bucket, 1000)
    assert "quota" in str(server.call("BLOB", "PUT", "refusing", "b", "x" * 100))
    wait_until(lambda: all(quota[7] for quota in server.call("QUOTA", "LIST")), "the buckets are measured")
    with console.page() as page:
        for bucket, state in {"roomy": "OK", "tight": "Nearly full", "refusing": "Full", "exact": "Full"}.items():
            expect(quota_row(page, bucket).locator(".state")).to_have_text(state)
        expect(quota_row(page, "roomy")).to_contain_text(re.compile("bucket-bytes.*25 %.*250 bytes"))
