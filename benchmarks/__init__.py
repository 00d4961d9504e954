"""Benchmarks that compare streamlog with its alternatives. Run them with `python -m benchmarks all`."""
