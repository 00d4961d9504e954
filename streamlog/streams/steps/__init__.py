"""The operators of a topology: sources, sinks, aggregations, joins and custom steps."""
