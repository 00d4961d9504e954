import pytest

from tests.cluster.holds.tables import Prices


@pytest.fixture
def prices(tmp_path):
    prices = Prices(tmp_path / "data")
    yield prices
    prices.cluster.close()
