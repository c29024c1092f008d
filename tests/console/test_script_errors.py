"""The fixtures fail a test if the page has a JavaScript error."""

import pytest

from tests.harness.console import Console

pytestmark = pytest.mark.long


def test_uncaught_errors_and_rejections_fail_a_test(console: Console) -> None:
    for script in ("setTimeout(() => { throw new Error('planted') })", "void Promise.reject(new Error('planted'))"):
        with pytest.raises(AssertionError, match="planted"), console.page("commands") as page:
            page.evaluate(script)
        # The page stays open after the block, and its errors still count.
        page.evaluate(script)
        with pytest.raises(AssertionError, match="planted"):
            console.check()
