"""The planner for simple queries, which have no subqueries and follow the rules of ksqlDB."""
