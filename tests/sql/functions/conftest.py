import pytest

import streamlog


@pytest.fixture
def sql():
    """Return a function that runs SQL on a new cluster and returns the rows as tuples."""
    with streamlog.open(":memory:") as cluster:
        yield lambda text, *parameters: [tuple(row) for row in cluster.sql(text, *parameters)]
