"""The Nexmark benchmark: q0 to q22 as persistent SQL queries, checked by DuckDB and compared with Flink.

generator    the seeded events
inputs       the cached copies of those events: JSON lines, a streamlog directory and a DuckDB database
queries      the SQL, which streamlog and Flink share
running      one query in its own streamlog process
checking     the comparison with DuckDB
flink        one query in its own JVM
tables       the medians and ratios
command      `python -m benchmarks nexmark`
"""
