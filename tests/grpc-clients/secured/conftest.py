import pytest

from .server import Secured


@pytest.fixture(scope="package")
def server(binary, tmp_path_factory):
    with Secured(binary, tmp_path_factory.mktemp("secured")) as running:
        yield running
