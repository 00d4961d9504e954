"""`Cluster.transact`.

    table_transaction          the argument of the function, which collects its reads and writes
    calls                      the calls of the function, and the commit

The broker's part is `broker/partitions/atomic_writes.py`.
"""
