"""The Bytewax programs, which read lists and write nothing.

Run `python bytewax.py PROGRAM LINES CLICKS USERS` in an environment that has Bytewax installed.
"""

import json
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

sys.path.pop(0)  # Remove this directory, where this file would shadow the library of the same name.

import bytewax.operators as op
from bytewax.dataflow import Dataflow
from bytewax.operators import windowing
from bytewax.testing import TestingSink, TestingSource, run_main

program, *paths = sys.argv[1:]
lines, clicks, users = (Path(path).read_text().splitlines() for path in paths)
items = lines if program == "words" else clicks
flow = Dataflow(program)
stream = op.input("in", flow, TestingSource(items, batch_size=1000))
if program == "words":
    stream = op.key_on("key", op.flat_map("split", stream, str.split), lambda word: word)
    stream = op.stateful_map("count", stream, lambda state, _: ((state or 0) + 1,) * 2)
elif program == "join":
    table = {user["user"]: user for user in map(json.loads, users)}

    def enriched(line):
        click = json.loads(line)
        country = table[click["user"]]["country"]
        return json.dumps({"user": click["user"], "page": click["page"], "country": country})

    stream = op.map("join", stream, enriched)
else:
    stream = op.key_on("key", op.map("parse", stream, json.loads), lambda click: click["user"])
    clock = windowing.EventClock(
        ts_getter=lambda click: datetime.fromtimestamp(click["ts"] / 1000, UTC),
        wait_for_system_duration=timedelta(seconds=10),
    )
    minute = windowing.TumblingWindower(
        length=timedelta(minutes=1), align_to=datetime(2023, 1, 1, tzinfo=UTC)
    )
    stream = windowing.fold_window(
        "count",
        stream,
        clock,
        minute,
        lambda: (0, 0),
        lambda state, click: (state[0] + 1, state[1] + click["ms"]),
        lambda one, other: (one[0] + other[0], one[1] + other[1]),
    ).down
op.output("out", stream, TestingSink([]))
started = time.process_time()
run_main(flow)
print(json.dumps({"records": len(items), "processor_s": time.process_time() - started}))
