"""An in-memory cluster, and its registry both directly and over HTTP."""

import pytest

import streamlog


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as opened:
        yield opened


@pytest.fixture
def url(cluster):
    return cluster.schemas.listen(port=0).url


@pytest.fixture(params=["embedded", "remote"])
def registry(request, cluster):
    if request.param == "embedded":
        yield cluster.schemas
    else:
        with streamlog.connect(":memory:", schema_registry_url=request.getfixturevalue("url")) as other:
            yield other.schemas


@pytest.fixture(autouse=True)
def without_proxy(monkeypatch):
    """Confluent's client would send its requests to a proxy that the environment names."""
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    monkeypatch.setenv("no_proxy", "127.0.0.1")
