"""The `transact` method of `Cluster`."""

from typing import cast
lazy from collections.abc import Callable

from streamlog.client.cluster_core import ClusterCore, check_open, runtime_of
lazy from streamlog.client.cluster.registry import OpenCluster
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.conflict_lines import Place
lazy from streamlog.client.transact import calls
lazy from streamlog.client.transact.table_transaction import TableTransaction


class TransactMixin(ClusterCore):
    """The `transact` method of `Cluster`."""

    _opened: OpenCluster

    def transact[T](self, function: Callable[[TableTransaction], T]) -> T:
        """Call `function(transaction)`, and store all its writes in one commit, as if nothing else had run meanwhile.

        This method is thread-safe, and needs a directory with one broker. If another writer changes a row that the
        function has read or written, the function is called again, so it should have no other side effects. If it
        raises an exception, nothing is stored.

        Args:
            function: A plain function, which reads and writes only through its `TableTransaction`.

        Returns:
            The result of the function's last call.

        Raises:
            UnsupportedOperationError: The cluster has several brokers, or is on `kafka://`.
            IllegalStateError: The function reads or writes without its transaction. Or the caller is in a producer's
                transaction, or in an exactly-once `process` handler.
            ConfigError: The function is a generator or a coroutine function, or uses another cluster's topic.
            RecordTooLargeError: A record exceeds `max.message.bytes`, or all exceed 10,000 records or 8 MiB.
            StreamlogTimeoutError: The function has had 200 conflicts, or two minutes have passed. If the error is
                `indefinite`, either all records or none were stored.

        Example:
            ```python
            def pay(transaction):
                transaction.write(balances, transaction.get(balances, "alice", 0) - 5, key="alice")
                transaction.write(balances, transaction.get(balances, "bob", 0) + 5, key="bob")

            cluster.transact(pay)
            ```
        """
        place = Place(runtime_of(self).waiter())
        try:
            return transacting(self, function, place)()
        finally:
            place.leave()


def transacting[T](
    cluster: TransactMixin, function: Callable[[TableTransaction], T], place: Place
) -> Callable[[], T]:
    """Check a call of `transact`, and return its loop, which can be resumed after the place's waiter has raised."""
    check_open(cluster)
    cluster._backend.check_may_write("transact()")
    producers = [one for handle in list(cluster._opened.handles) for one in list(handle._producers)]
    return calls.transacting(cast("ClusterClients", cluster), function, producers, place)
