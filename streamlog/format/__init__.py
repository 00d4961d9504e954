"""The binary format of record batches: the header, the two body layouts, and compression."""
