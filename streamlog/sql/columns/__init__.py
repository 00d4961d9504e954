"""Columnar access to topics and expression evaluation, shared by all kinds of queries."""
