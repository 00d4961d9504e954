"""The join operators: stream-stream, stream-table, table-table, foreign-key and global table joins."""
