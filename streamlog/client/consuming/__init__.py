"""The consumer: its public API and the engine that implements it.

    consumer                      public API and argument handling
    engine                        polling, iterating, waiting, closing and interrupt handling
      assignment, end_offsets     the assigned partitions, and the offsets at which `stop_at_end` stops
      commits                     manual and automatic offset commits
      offsets                     initial positions and offset lookups
      assigned_partition          the position and the decoded records of one partition
    backend                       the interface between the engine and a cluster

The implementations are `backends.local.consumer` and `backends.kafka.consumer`.
"""
