"""Producer transactions.

    transaction                the public API: `with producer.transaction(consumer)`
    backend                    the backend interface, and the logic that all backends share

The implementations are `backends.local.transaction_manager` and `backends.kafka.transactions`.
"""
