"""The cluster tests use the same fixtures as the broker tests."""

from tests.broker.conftest import cluster, ledger

__all__ = ["cluster", "ledger"]
