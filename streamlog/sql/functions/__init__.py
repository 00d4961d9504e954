"""SQL types, scalar functions, operators and aggregates."""
