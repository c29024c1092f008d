"""A short run of the program that plays an ordinary day."""

import shutil

import pytest

from tests.harness.modules import run_seeded
from tests.harness.nodejs import node_program


@pytest.mark.long
@pytest.mark.serial  # Beside browsers, a Celery worker can exceed the ten seconds for a TLS handshake.
@pytest.mark.timeout(1200)
@pytest.mark.skipif(not (shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")), reason="needs haproxy")
@pytest.mark.parametrize("layout", ["whole", "spread"])
def test_maintenance_disturbs_no_application(layout: str):
    node_program("day.js")  # Skips the test without npm.
    assert "everything is exact" in run_seeded("tests.applications.day", "--layout", layout, "--busy")


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(not (shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")), reason="needs haproxy")
def test_a_standby_takes_over_after_the_loss_of_the_site():
    node_program("day.js")
    assert "s are lost" in run_seeded("tests.applications.day.loss", "--rounds", 1, "--seconds", 30)
