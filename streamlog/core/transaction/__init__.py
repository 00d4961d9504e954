"""The logic of transactions and idempotent producers."""
