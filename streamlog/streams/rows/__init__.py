"""Rows, expressions, formats, windows and the topology: the data model that steps share."""
