"""Thirty simulated days of examples/order_service, in twelve processes that share a directory.

`schedule` lists each day's incidents, and `trial` runs them. `fleet` controls the processes, which run `child`.
Every evening, `results` reads what they have computed, and `rules` compares it with the `model`.

Only the wall clock skips ahead. Timeouts and background timers run in real time, so each day ends with a call
of `cluster.clean()`. The seed decides the requests and the incidents, but not how the processes interleave.
"""
