"""The benchmark harness for users' pipelines, which `streamlog.testing` and `streamlog perf pipeline` expose.

    inputs --> driver --> a temporary cluster <--> pipelines, handlers, queries
                                 |
                             observers --> completion --> figures --> results --> comparison, page

`trial.py` runs this once. `harness.py` repeats it, at the rates that `search.py` chooses if there is a latency
target. `faults.py` finds the effects of a fault.
`completion.py`, `figures.py`, `search.py` and `comparison.py` do no I/O.

Invariants:
 1. Latency starts at a record's scheduled time, however late it is sent (no coordinated omission).
 2. Each trial has a new cluster, so it starts without state and leaves the user's topics unchanged.
 3. A figure that cannot be measured is an error or `None`. Anything that qualifies a figure is a note.

Not implemented: load on several input topics, pull queries, and clusters on Kafka.
"""
