"""The stored definitions of streams, tables and queries, and the record formats that they declare."""
