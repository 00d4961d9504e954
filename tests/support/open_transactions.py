"""Transactions that stay open while a test continues, as if another thread ran them."""

from contextvars import Context


class OtherTransaction:
    """A producer whose first `send` begins a transaction. Leaving the block aborts it."""

    def __init__(self, cluster, name="other"):
        self._producer = cluster.producer(transactional_id=name)
        self._transaction = None

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self._producer.close()

    def send(self, topic, value, key, **options):
        if self._transaction is None:
            self._transaction = Context().run(self._producer.transaction().__enter__)
        self._producer.send(topic, value, key=key, **options).result()

    def end(self, commits):
        if self._transaction is not None:
            (self._transaction.commit if commits else self._transaction.abort)()
        self._transaction = None
