"""Saves the logs of servers before their directories are removed. `failures.py` keeps those of failed tests."""

import os
import re
import shutil
from pathlib import Path

# Names the directory for the logs. It is an environment variable so that programs started by tests inherit it.
DIRECTORY = "LARDER_TEST_LOGS"
NAME_LENGTH_MAX = 200


def current_test() -> str | None:
    """Returns the ID of the test that runs this process or has started it."""
    return os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0] or None


def may_have_failed(error: BaseException | None) -> bool:
    """Whether a `with` block that ends with `error` must print its logs.

    A fixture does not get the error of its test, but pytest shows what it prints only if the test has failed.
    """
    return isinstance(error, Exception) or os.environ.get("PYTEST_CURRENT_TEST", "").endswith(" (teardown)")


def folder_of(test_id: str) -> str:
    """Returns the folder for the logs of a test. Tests can share servers, so there is one for each file."""
    return test_id.partition("::")[0].removeprefix("tests/").removesuffix(".py").replace("/", ".")


def file_name(test_id: str) -> str:
    """Returns the name of a test in characters that are safe in a file name."""
    return re.sub(r"[^\w.-]+", "_", test_id.partition("::")[2], flags=re.ASCII)[:NAME_LENGTH_MAX]


def save(log: Path, test_id: str | None, port: int) -> None:
    """Copies the log of the server on `port`, which a test has created, if this run keeps logs."""
    if test_id and DIRECTORY in os.environ and log.is_file():
        folder = Path(os.environ[DIRECTORY], folder_of(test_id))
        folder.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(log, folder / f"{file_name(test_id)}-{port}.log")
