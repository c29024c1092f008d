"""Builds of earlier releases, for tests that mix versions. Environment variables name the programs."""

import os

import pytest

# The previous release, 5a57bc0, the last one without the feature `failover`, and the last one without key files and repairs.
# `.ci/old-release` builds them.
OLD = os.environ.get("LARDER_OLD")
RELEASE_360AD26 = os.environ.get("LARDER_360AD26")
RELEASE_EEDA40F = os.environ.get("LARDER_EEDA40F")
# The last release without further features, and the last one without negotiated features.
RELEASE_FA9FC56 = os.environ.get("LARDER_FA9FC56")
RELEASE_2F690EA = os.environ.get("LARDER_2F690EA")

needs_old_release = pytest.mark.skipif(not OLD, reason="LARDER_OLD is not set")
needs_360ad26 = pytest.mark.skipif(not RELEASE_360AD26, reason="LARDER_360AD26 is not set")
needs_eeda40f = pytest.mark.skipif(not RELEASE_EEDA40F, reason="LARDER_EEDA40F is not set")
needs_fa9fc56 = pytest.mark.skipif(not RELEASE_FA9FC56, reason="LARDER_FA9FC56 is not set")
needs_2f690ea = pytest.mark.skipif(not RELEASE_2F690EA, reason="LARDER_2F690EA is not set")
