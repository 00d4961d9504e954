"""Database connectors: a polling query source, PostgreSQL change data capture and a SQL sink."""
