"""Fixtures for the streams tests."""

import pytest

import streamlog
from streamlog import pitfalls


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _fresh_warnings():
    pitfalls.take()
