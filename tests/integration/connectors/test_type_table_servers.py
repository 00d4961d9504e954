"""The columns of the table in tests/values that need PostgreSQL or MariaDB."""

import pytest

from tests.connectors.postgres import served
from tests.values.cells import bench_in, check
from tests.values.oracles import SAMPLES


@pytest.fixture(scope="module")
def postgresql():
    yield from served()


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with bench_in(tmp_path_factory.mktemp("types")) as started:
        yield started


@pytest.mark.parametrize("path", ["postgresql", "mariadb"])
def test_cells(bench, path, request):
    check(bench._replace(database=request.getfixturevalue(path)), SAMPLES, path)
