"""The Quix Streams programs, which read from a broker and keep their own state and changelog.

Run `python quix.py PROGRAM BROKER RECORDS STATE_DIR` in an environment that has Quix Streams installed.

The word count uses a single key, which avoids repartitioning. Timing starts at the 1,000th record.
"""

import json
import sys
import time
from datetime import timedelta

from quixstreams import Application

program, broker, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
app = Application(
    broker_address=broker,
    consumer_group=program,
    auto_offset_reset="earliest",
    state_dir=sys.argv[4],
    loglevel="ERROR",
)


def topic(name):
    return app.topic(name, value_deserializer="json", key_deserializer="str")


frame = app.dataframe(topic("lines" if program == "words" else "clicks"))
seen, started, ended = 0, 0.0, 0.0


def track_progress(value):
    global seen, started, ended
    seen += 1
    if seen == 1_000:
        started = time.process_time()
    ended = time.process_time()


frame.update(track_progress)
if program == "words":

    def counted(word, state):
        state.set(word, state.get(word, 0) + 1)
        return word

    frame = frame.apply(str.split, expand=True).apply(counted, stateful=True)
elif program == "join":
    frame = frame.join_asof(
        app.dataframe(topic("users")),
        how="left",
        on_merge=lambda click, user: {**click, "country": user and user["country"]},
    ).to_topic(app.topic("joined", value_serializer="json"))
else:
    frame = frame.tumbling_window(timedelta(minutes=1), grace_ms=timedelta(seconds=10))
    if program == "windows":
        frame = frame.count().current()
    else:
        frame = frame.reduce(
            lambda state, click: [state[0] + 1, state[1] + click["ms"]], lambda click: [1, click["ms"]]
        ).current()
app.run(count=count, timeout=60, collect=False)
print(json.dumps({"records": seen - 1_000, "processor_s": ended - started}))
