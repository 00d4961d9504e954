"""The rules that all readers of a whole topic share: tables, SQL, streams stores, sinks and exports.

log_follower                     reading the records that a topic has gained
committed_records, decided_offsets
                                 reading past open transactions, for the current rows of a table
stale_copies, retention_limits   when a copy of a topic must be rebuilt, and when a row expires
pages, time_bounds, tails        the newest records by time, the offsets that can have them, and their cache
cursors, new_records             a feed's position, and the consumer that a topic's feeds share
growths                          the order of a key's records after partitions were added
record_decoder                   decoding records, and comparing their keys
latest, newest_record, duplicates
                                 the latest record of a key or topic, and resent copies
compacted_offsets, missed_tombstones
                                 whether compaction has removed versions or deletions that a reader has not seen
"""
