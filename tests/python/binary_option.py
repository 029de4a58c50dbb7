"""The plugin for pytest that pytest.sh loads."""

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--binary", required=True, help="the highwater to test")


@pytest.fixture(scope="session")
def binary(request):
    return Path(request.config.getoption("--binary")).resolve()
