"""The UUIDs, durations and decimals of declared classes, which SQL reads as strings but compares by value.

Their columns keep their types and their text. Instead, a query is rewritten before it is planned:

| Module | Job |
|---|---|
| `traits` | what a declaration says about a column, beyond its SQL type |
| `names` | the traits of the names and expressions in a query |
| `comparisons` | rewriting one comparison, sort key or function call |
| `blank_cells` | the warning for IS NULL on a blank CSV cell |
| `rewriting` | applying these to a whole statement |
"""
