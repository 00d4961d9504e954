"""The implementations of all SQL statements other than SELECT."""
