"""Log aggregation: collect the logs of several services in one topic, and count each service's errors.

    files --connector "logs"--> topic "log-lines" --persistent query--> table "log_levels": file, level, lines
                                                  --pull query--------> errors by file

The samples are an access log, a text log and a JSON log. SQL parses each line by its own layout, so one query
can use the `status` of a request and the `level` of a message.

With --data, each run resumes where the previous one stopped, even after a crash. Every line is copied and
counted exactly once, even if the files are rotated, truncated or compressed.

    python examples/log_aggregation.py                                     use generated sample logs
    python examples/log_aggregation.py /var/log/*.log --data logs-data     run again to pick up new lines
    python examples/log_aggregation.py LOGS/ --data logs-data --follow     follow the files until Ctrl-C
    python examples/log_aggregation.py LOGS/ --data logs-data --crash-after 500   crash; run again to recover
"""

import argparse
import json
import os
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import streamlog
from streamlog import Record, connectors
from streamlog.errors import SqlError, StreamlogError

LINES_TOPIC = "log-lines"
LEVELS = ("trace", "debug", "info", "notice", "warn", "error", "severe", "fatal", "critical", "other")
LEVEL_PATTERN = rf"(?i)\b({'|'.join(LEVELS[:-1])})(ing)?\b"
STATEMENTS = f"""
    CREATE STREAM IF NOT EXISTS log_lines (line STRING, file STRING HEADER('file'))
        WITH (kafka_topic='{LINES_TOPIC}', value_format='KAFKA');
    CREATE TABLE IF NOT EXISTS log_levels AS
        SELECT file, IFNULL(LCASE(REGEXP_EXTRACT('{LEVEL_PATTERN}', line, 1)), 'other') AS level, COUNT(*) AS lines
        FROM log_lines GROUP BY file, level;
"""
ERROR_CONDITIONS = {
    "level": "UCASE(CAST(level AS STRING)) IN ('ERROR', 'SEVERE', 'FATAL', 'CRITICAL')",
    "status": "TRY_CAST(status AS INT) >= 500",
}


def aggregate(
    paths: list[Path], data: str, follow: bool = False, complete: bool = False, **options: Any
) -> Any:
    """Copy new lines from the files into the topic, and return the line counts by file and level.

    `options` are passed to `Worker.source`.
    """
    with streamlog.open(data) as cluster:
        lines = cluster.declare_topic(LINES_TOPIC, key=str, value=str, partitions=4)
        cluster.sql(STATEMENTS)
        files = connectors.files(paths, complete=complete)
        with connectors.Worker(cluster) as worker:
            worker.source("logs", files, to=lines, **options)
            worker.run(stop_at_end=not follow)
            print(f"copied {worker.copied} new lines")
        return list(cluster.sql("SELECT file, level, lines FROM log_levels"))


def count_errors(data: str) -> dict[str, int]:
    """Return the number of error messages and failed requests in each file."""
    with streamlog.open(data) as cluster:
        conditions = [condition for name, condition in ERROR_CONDITIONS.items() if has_column(cluster, name)]
        rows = cluster.sql(f"""
            SELECT headers['file'] AS service, COUNT(*) FILTER (WHERE {" OR ".join(conditions) or "false"}) AS errors
            FROM TOPIC '{LINES_TOPIC}' GROUP BY service ORDER BY service
        """)
        return {row.service: row.errors for row in rows}


def has_column(cluster: streamlog.Cluster, name: str) -> bool:
    """Return whether any line has a column. Without an access log, there may be no `status`."""
    try:
        cluster.sql(f"SELECT {name} FROM TOPIC '{LINES_TOPIC}' LIMIT 0")
    except SqlError:
        return False
    return True


def crash_after(lines: int) -> Callable[[Record], Record]:
    """Return a transform that passes records through, but exits like `kill -9` at record number `lines`.

    If `lines` is 0, the transform never exits.
    """
    remaining = count(lines - 1, -1)

    def transform(record: Record) -> Record:
        if not next(remaining):
            print(f"crashing after {lines} lines (--crash-after)", flush=True)
            os._exit(9)
        return record

    return transform


def print_counts(rows: Any) -> None:
    """Print a table with a row for each file and a column for each level."""
    totals: dict[str, Counter[str]] = defaultdict(Counter)
    for row in rows:
        totals[row.file][row.level] += row.lines
    levels = sorted({row.level for row in rows}, key=LEVELS.index)
    width = max(map(len, totals), default=4)
    print(f"{'file':{width}}  {'lines':>8}" + "".join(f"  {level:>8}" for level in levels))
    for file, counts in sorted(totals.items()):
        numbers = [sum(counts.values()), *(counts[level] for level in levels)]
        print(f"{file:{width}}" + "".join(f"  {number:8}" for number in numbers))
    print(f"{sum(row.lines for row in rows)} lines in total")


def write_sample_logs(folder: Path) -> list[Path]:
    """Write an access log, a text log and a JSON log with fixed contents, and return their paths."""
    logs: dict[str, list[str]] = defaultdict(list)
    for number in range(400):
        clock = f"12:{number // 60:02}:{number % 60:02}"
        status = 503 if number % 20 == 0 else 200
        logs["web"].append(f'10.0.0.7 - - [01/May/2026:{clock} +0000] "GET /cart HTTP/1.1" {status} 512')
        message = ("INFO checkpoint done", "WARN slow query", "INFO vacuum", "ERROR deadlock")[number % 4]
        logs["db"].append(f"2026-05-01 {clock} {message}")
        level = "error" if number % 10 == 0 else "info"
        logs["auth"].append(json.dumps({"time": f"2026-05-01T{clock}Z", "level": level, "message": "login"}))
    for name, lines in logs.items():
        (folder / f"{name}.log").write_text("".join(f"{line}\n" for line in lines), newline="")
    return sorted(folder.glob("*.log"))


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "paths", nargs="*", metavar="FILE_OR_FOLDER", help="log files to read (default: generated samples)"
    )
    parser.add_argument("--data", metavar="DIR", help="data directory (default: a temporary directory)")
    parser.add_argument("--follow", action="store_true", help="keep reading new lines until Ctrl-C")
    parser.add_argument(
        "--complete",
        action="store_true",
        help="treat the files as finished, and copy a last line even if it has no newline",
    )
    parser.add_argument(
        "--workers",
        type=int,
        metavar="N",
        help="ignored, and accepted for compatibility: one thread reads the files and one counts the lines",
    )
    parser.add_argument(
        "--crash-after", type=int, default=0, metavar="N", help="simulate a crash after reading N lines"
    )
    options = parser.parse_args(arguments)
    for path in options.paths:
        if not os.path.exists(path):
            parser.error(f"no such file or directory: {path}")
    with tempfile.TemporaryDirectory() as scratch:
        paths = [Path(path).resolve() for path in options.paths] or write_sample_logs(Path(scratch))
        data = options.data or f"{scratch}/data"
        try:
            transform = crash_after(options.crash_after)
            print_counts(aggregate(paths, data, options.follow, options.complete, transform=transform))
            for path, errors in count_errors(data).items():
                print(f"{Path(path).stem}: {errors} errors")
        except (OSError, StreamlogError) as error:
            print(error, file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
