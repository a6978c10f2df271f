"""These tests need root, and the programs that `.ci/full deploy` installs."""

import tempfile
from pathlib import Path

import pytest


@pytest.fixture
def workdir(cleanup):
    """Unlike `tmp_path`, this directory is open to the containers' unprivileged user."""
    directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-")))
    directory.chmod(0o755)
    return directory
