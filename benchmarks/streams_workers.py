"""Compare two worker processes with one, for stateful applications on four partitions.

    by key     count clicks and sum a JSON field by user and minute; the topic is partitioned by user
    by field   the same by page, which needs a repartition topic

A rate is all records over the elapsed time of `streamlog streams run --workers N --stop-at-end`. That includes
starting the processes, the rebalance and the checkpoints. The command's own process runs the brokers.
"""

import subprocess
import sys
import time
from functools import partial

from benchmarks import common
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.streams import _clicks

PARTITIONS = 4
BLOCK_RECORDS, BLOCKS = 250_000, 24
GROUPINGS = {"by key": "group_by_key()", "by field": "group_by(col.page)"}
PROGRAM = """
import streamlog
from streamlog import col, count, sum_, tumbling

app = streamlog.Streams(streamlog.open({path!r}, sync={sync!r}), "clicks")
minutes = app.stream("in", value="json").{grouping}.window(tumbling("1m", grace="10s"))
minutes.aggregate("n", n=count(), ms=sum_(col.ms)).to("out")
"""


def run_workers(cell: Cell, grouping: str, workers: int) -> Metrics:
    common.compile_bytecode()
    keys, values, times = _clicks(cell.scaled(BLOCK_RECORDS))
    span_ms = times[-1] - times[0]
    with common.open_cluster(cell) as cluster, cluster.producer() as producer:
        cluster.create_topic("in", partitions=PARTITIONS, retention_ms=-1)
        for block in range(BLOCKS):
            producer.send_columns("in", values, keys, timestamps=[ms + block * span_ms for ms in times])
    program = cell.directory / "app.py"
    program.write_text(
        PROGRAM.format(path=str(cell.directory / "streamlog"), sync=cell.sync, grouping=grouping)
    )
    command = [sys.executable, "-m", "streamlog", "streams", "run", str(program), "--stop-at-end"]
    started = time.monotonic()
    subprocess.run([*command, "--workers", str(workers)], check=True, capture_output=True)
    elapsed_s = time.monotonic() - started
    with common.open_cluster(cell) as cluster:
        committed = cluster.consumer_group("clicks").offsets()
    processed = sum(offset for tp, offset in committed.items() if tp.topic == "in")
    if processed != BLOCKS * len(values):
        raise RuntimeError(f"the workers processed {processed} of {BLOCKS * len(values)} records")
    return {"records_per_s": processed / elapsed_s}


BENCHES = [
    Bench(
        f"streams, worker processes, {name}",
        "streams",
        [
            Contestant("one worker", partial(run_workers, grouping=grouping, workers=1)),
            Contestant("two workers", partial(run_workers, grouping=grouping, workers=2)),
        ],
        [Goal("records_per_s", "two workers", at_least=1.6, of="one worker")],
        sync="full",
    )
    for name, grouping in GROUPINGS.items()
]
