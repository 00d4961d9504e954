"""The records that compaction must keep in a table. `core.table_holds` has the rules.

survey          the tables of a directory and their readers, for its owner and for other processes
moved_keys      the tombstones that hide a row in another partition
expiry          the tombstones of expired rows
cleaning        the limits that these put on a run of the cleaner
held_sizes      the groups that hold too many replaced rows
stalled_holds   the warning about a hold that has kept replaced rows for a week
stored_batches  the scan of a replica, for those that read a table
"""
