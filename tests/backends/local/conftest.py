"""The local backend's tests use the same fixtures as the client tests."""

from tests.client.conftest import cluster, orders, single

__all__ = ["cluster", "orders", "single"]
