"""Producer transactions.

    transaction                the public API: `with producer.transaction(consumer)`
    backend                    the backend interface, and the logic that all backends share
    queue                      the order in which threads and tasks begin their transactions
    sent_keys                  the check that a commit overwrites no change which a `get` has missed

The implementations are `backends.local.transaction_manager` and `backends.kafka.transactions`.
"""
