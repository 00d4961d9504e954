"""Fixtures for the streams tests."""

from __future__ import annotations

import pytest

import streamlog


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster
