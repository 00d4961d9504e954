"""The axes of law 10 for logs: layouts, ways to share a topic, and readers."""

import json
import sqlite3
from contextlib import closing
from datetime import datetime
from itertools import chain, zip_longest
from pathlib import Path

from streamlog import connectors


def level(number):
    return "INFO" if number % 5 else "ERROR"


def day(number):
    """Return a day of January. Only a few lines have one that cannot be a month."""
    return 13 if number % 20 == 19 else 5


def with_traces(number):
    trace = {1: "Traceback (most recent call last):", 2: '  File "a.py"', 3: "DETAIL:  no row", 4: "Error: x"}
    return trace.get(number % 10) or f"2026-01-05 09:00:00,000 {level(number)} pay: order {number}"


LAYOUTS = {
    "access": lambda n: f'10.0.0.1 - - [05/Jan/2026:09:00:00 +0100] "GET /{n} HTTP/1.1" {200 + n % 5} - "-" "curl"',
    "nginx_error": lambda n: f"2026/01/05 09:00:00 [error] 31#31: *{n} open() failed",
    "python": lambda n: f"2026-01-05 09:00:00,000 - booking - {level(n)} - slot {n}",
    "log4j": lambda n: f"2026-01-05 09:00:00.000 [main] {level(n)} com.shop.App - cart {n}",
    "spring": lambda n: f"2026-01-05 09:00:00.000 {level(n)} 31 --- [main] com.shop.App : cart {n}",
    "spark": lambda n: f"26/01/05 09:00:00 {level(n)} storage.Blocks: block {n}",
    "traces": with_traces,
    "syslog": lambda n: f"Jan  5 09:00:00 web1 sshd[{n}]: Invalid user eve",
    "syslog_levels": lambda n: f"Jan  5 09:00:00 web1 shop[7]: {level(n)} order {n}",
    "journald": lambda n: f"2026-01-05T09:00:00+0000 web1 cron[{n}]: job started",
    "gunicorn": lambda n: f"[2026-01-05 09:00:00 +0000] [31] [{level(n)}] worker {n}",
    "logfmt": lambda n: f'time=2026-01-05T09:00:00Z level={level(n).lower()} msg="job {n}"',
    "day_first": lambda n: f"{day(n):02}/01/2026 09:00:00 [{level(n)}] order {n}",
    "month_first": lambda n: f"01/{day(n):02}/2026 09:00:00 | {level(n)} | order {n}",
    "sentence": lambda n: f"2026-01-05T09:00:00 shop {level(n)} order {n}",
    "position": lambda n: f"2026-01-05 09:00:00.5 main shop {level(n)} order {n}",
    "no_levels": lambda n: f"2026-01-05 09:00:00 {'step done' if n % 10 else 'got ERROR from db'} {n}",
    "basic_config": lambda n: f"{'ERROR' if n % 2 else 'WARNING'}:root:order {n}",
    "uvicorn": lambda n: f"{level(n)}:     request {n}",
    "json": lambda n: json.dumps({"time": "2026-01-05T09:00:00Z", "level": level(n), "message": f"job {n}"}),
    "json_fields": lambda n: json.dumps({"level": level(n), "status": 500 + n % 5, "queue": f"q{n}", "ms": n / 2}),
}  # fmt: skip
LINES = 40
"""The size of a log. The longer one of a mix has more lines than the sample that chooses a topic's columns."""


def records_of(name, layout, count, has_files=True):
    """Return a log's records as the file source writes them, with keys that identify them."""
    headers = [("file", f"{name}.log".encode())] if has_files else []
    return [(f"{name}-{number}".encode(), layout(number).encode(), headers) for number in range(count)]


def one_after_another(first, second):
    return [records_of("a", first, LINES), records_of("b", second, LINES)]


def after_the_sample(first, second):
    return [records_of("a", first, 2_400), records_of("b", second, LINES)]


def interleaved(first, second, has_files=True):
    logs = records_of("a", first, LINES, has_files), records_of("b", second, 3 * LINES, has_files)
    return [list(filter(None, chain.from_iterable(zip_longest(*logs))))]


MIXES = {  # Each returns the records in runs. A reader that follows the topic reads after each run.
    "one_after_another": one_after_another,
    "after_the_sample": after_the_sample,
    "interleaved": interleaved,
    "without_files": lambda first, second: interleaved(first, second, has_files=False),
}


def write(cluster, topic, records):
    cluster.declare_topic(topic, partitions=2)
    with cluster.producer() as producer:
        for key, line, headers in records:
            producer.send(topic, line, key, headers=headers)


def write_all(cluster, topic, runs):
    write(cluster, topic, chain.from_iterable(runs))


def pull_query(cluster, topic, runs, names):
    write_all(cluster, topic, runs)
    return [row._asdict() for row in cluster.sql(f"SELECT key, {', '.join(names)} FROM {topic}")]


def persistent_query(cluster, topic, runs, names):
    write_all(cluster, topic, runs)
    cluster.sql(f"CREATE STREAM copy AS SELECT key AS line, {', '.join(names)} FROM {topic}")
    rows = cluster.sql(f"SELECT line AS key, {', '.join(names)} FROM copy")
    return [row._asdict() for row in rows]


def export(cluster, topic, sink, **options):
    with connectors.Worker(cluster) as worker:
        worker.sink("copy", sink, [topic], parse_logs=True, **options)
        worker.run(stop_at_end=True)


def export_runs(cluster, topic, runs, create_sink):
    for records in runs:
        write(cluster, topic, records)
        export(cluster, topic, create_sink())


def table_rows(table):
    with closing(sqlite3.connect("copy.db")) as database:
        database.row_factory = sqlite3.Row
        return list(map(dict, database.execute(f"SELECT * FROM {table}")))


def sqlite(cluster, topic, runs, names):
    export_runs(
        cluster, topic, runs, lambda: connectors.sql("sqlite:///copy.db", key="key", auto_evolve=True)
    )
    return table_rows(topic)


def parquet(cluster, topic, runs, names):
    import pyarrow.parquet

    export_runs(cluster, topic, runs, lambda: connectors.parquet("lake"))
    return pyarrow.parquet.read_table("lake").to_pylist()


def jsonl(cluster, topic, runs, names):
    export_runs(cluster, topic, runs, lambda: connectors.file("copy.jsonl", include_keys=True))
    return list(map(json.loads, Path("copy.jsonl").read_text().splitlines()))


READERS = {reader.__name__: reader for reader in (pull_query, persistent_query, sqlite, parquet, jsonl)}


def comparable(row, names):
    """Return some columns of a row. A time is text in JSON and in some targets, so it is parsed."""
    values = {name: row.get(name) for name in names}
    if isinstance(time := values.get("time"), str):
        whole, _, fraction = time.removesuffix("Z").partition(".")
        values["time"] = datetime.fromisoformat(f"{whole}.{fraction:0<6}")
    return values
