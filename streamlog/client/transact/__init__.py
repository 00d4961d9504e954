"""`Cluster.transact`.

    table_transaction          the argument of the function, which collects its reads and writes
    work                       those reads and writes, and the check that the reads are current
    calls                      the calls of the function, in the loop of `topics.row_commits`

The broker's part is `broker/partitions/committing.py`.
"""
