"""The planner for nested queries: syntax becomes a tree of relations, and each relation becomes steps."""
