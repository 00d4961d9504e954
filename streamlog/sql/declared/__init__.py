"""The UUIDs, durations and decimals of declared classes, which SQL reads as strings but compares by value.

Their columns keep their types and their text. Instead, a query is rewritten before it is planned:

| Module | Job |
|---|---|
| `traits` | what a declaration says about a column, beyond its SQL type |
| `names` | the traits of the names and expressions in a query |
| `comparisons` | rewriting one comparison, sort key or function call |
| `record_keys` | the comparisons of a record key with bytes, or with a key that lacks its window |
| `rewriting` | applying these to a whole statement |
| `results` | converting the result of a SELECT to the declared Python types |
"""
