"""The options and fixtures that all tests share."""

import os
from pathlib import Path

import pytest

from quorate_e2e import ROOT


def pytest_addoption(parser):
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    group = parser.getgroup("quorate")
    group.addoption(
        "--bin-dir",
        type=Path,
        default=target / "release",
        help="the directory with quorate and quorate-bench (default: %(default)s)",
    )


def executable(path):
    if not os.access(path, os.X_OK):
        pytest.fail(f"{path} has not been built", pytrace=False)
    return path.resolve()


@pytest.fixture(scope="session")
def bin_dir(pytestconfig):
    return pytestconfig.getoption("bin_dir").resolve()


@pytest.fixture(scope="session")
def binary(bin_dir):
    """The quorate binary under test."""
    return executable(bin_dir / "quorate")


@pytest.fixture(scope="session")
def bench(bin_dir):
    """The load generator."""
    return executable(bin_dir / "quorate-bench")
