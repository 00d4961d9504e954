"""The data for `questions.sql`, as topics and as DuckDB tables.

Weather and flights are real (see `data/README.md`). Prices and log lines are generated.
"""

import csv
import json
import random
from datetime import date, datetime, timedelta
from pathlib import Path

DATA = Path(__file__).parent / "data"
AIRPORTS = {
    "ATL": "Atlanta", "JFK": "New York", "LAX": "Los Angeles", "LGA": "New York", "MDW": "Chicago", "ORD": "Chicago",
    "SFO": "San Francisco", "XXX": "Nowhere",
}  # fmt: skip
MESSAGES = {
    "apache": ["mod_jk child workerEnv in error state 6", "jk2_init() Found child 6725", "workerEnv.init() ok"],
    "spark": ["Found block rdd_2 locally", "Running task 7.0 in stage 4.0", "Removed broadcast_1 from memory"],
    "zookeeper": ["Send worker leaving thread", "Notification time out: 3200", "Received connection request"],
    "ssh": [
        "Failed password for root from 10.0.0.{n} port 52013 ssh2", "Invalid user eve from 10.0.0.{n}",
        "reverse mapping checking failed for a.example [10.0.1.{n}] - POSSIBLE BREAK-IN ATTEMPT!",
    ],
    "hdfs": ["PacketResponder 1 for block blk_{n} terminating", "PacketResponder 2 for block blk_{n} Interrupted.",
             "Receiving block blk_{n}"],
}  # fmt: skip
COMPONENTS = {
    "spark": ["storage.BlockManager", "executor.Executor", "storage.MemoryStore"],
    "zookeeper": ["QuorumCnxManager$SendWorker", "FastLeaderElection", "NIOServerCnxn"],
    "hdfs": ["dfs.DataNode$PacketResponder", "dfs.DataNode$DataXceiver", "dfs.FSNamesystem"],
}
LINES = {
    "apache": "[{time:%a %b %d %H:%M:%S %Y}] [{level}] {message}",
    "spark": "{time:%y/%m/%d %H:%M:%S} {LEVEL} {component}: {message}",
    "zookeeper": "{time:%Y-%m-%d %H:%M:%S},{ms:03d} - {LEVEL:<5} [Worker:18:{component}@688] - {message}",
    "ssh": "{time:%b %d %H:%M:%S} web1 sshd[{pid}]: {message}",
    "hdfs": "{time:%y%m%d %H%M%S} {pid} {LEVEL} {component}: {message}",
}
IN_DUCKDB = {  # The pattern, its columns, and the expression that parses the time.
    "apache": (r"\[(.{24})\] \[(\w+)\] (.*)", "time level message", "strptime(time, '%a %b %d %H:%M:%S %Y')"),
    "spark": (r"(\S+ \S+) (\w+) (\S+): (.*)", "time level component message", "strptime(time, '%y/%m/%d %H:%M:%S')"),
    "zookeeper": (
        r"(\S+ \S+) - (\w+) +\[.*:(.+)@\d+\] - (.*)",
        "time level component message",
        "CAST(replace(time, ',', '.') AS TIMESTAMP)"
    ),
    "ssh": (
        r"(\w+ +\d+ \S+) \S+ (\w+)\[(\d+)\]: (.*)",
        "time program pid message",
        "strptime('2026 ' || time, '%Y %b %d %H:%M:%S')"
    ),
    "hdfs": (r"(\d+ \d+) (\d+) (\w+) (\S+): (.*)", "time pid level component message", "strptime(time, '%y%m%d %H%M%S')"),
}  # fmt: skip


def rows_of(name):
    """Read a CSV file, converting numeric cells to numbers."""

    def value(text):
        for kind in (int, float):
            try:
                return kind(text)
            except ValueError:
                pass
        return text

    with (DATA / f"{name}.csv").open(newline="") as file:
        return [{column: value(text) for column, text in row.items()} for row in csv.DictReader(file)]


def stocks():
    rng = random.Random(1)
    for symbol, price in (("AAPL", 26.0), ("AMZN", 65.0), ("GOOG", 102.0), ("IBM", 100.0), ("MSFT", 40.0)):
        for number in range(123):
            month = date(2000 + number // 12, number % 12 + 1, 1)
            yield {"symbol": symbol, "date": f"{month:%b} 1 {month.year}", "price": round(price, 2)}
            price *= rng.uniform(0.88, 1.15)


def sp500():
    rng, close = random.Random(2), 1455.0
    for number in range(700):
        day = date(2000, 1, 3) + timedelta(days=number)
        if day.weekday() < 5:
            before, close = close, close * rng.uniform(0.98, 1.02)
            low, high = (
                min(before, close) * rng.uniform(0.99, 1),
                max(before, close) * rng.uniform(1, 1.01),
            )
            prices = {"open": before, "high": high, "low": low, "close": close, "adjclose": close}
            yield {
                "date": str(day),
                **{name: round(price, 6) for name, price in prices.items()},
                "volume": rng.randrange(800, 2000) * 1_000_000,
            }


def log_lines(name, count=600):
    rng = random.Random(3)
    time = {"apache": datetime(2005, 12, 4, 4, 47, 44), "ssh": datetime(2026, 3, 10, 6, 55, 46)}.get(
        name, datetime(2015, 7, 29, 17, 41, 44)
    )
    for _ in range(count):
        time += timedelta(seconds=rng.randrange(300 if name != "spark" else 3))
        level = rng.choice(["error", "notice"] if name == "apache" else ["info", "info", "info", "warn"])
        message = rng.choice(MESSAGES[name]).format(n=rng.randrange(20))
        component = rng.choice(COMPONENTS.get(name, [""]))
        number = rng.randrange(1000)
        yield LINES[name].format(
            time=time,
            ms=number,
            level=level,
            LEVEL=level.upper(),
            component=component,
            pid=number,
            message=message,
        )


def tables():
    """Return the rows of each topic."""
    airports = [{"iata": iata, "city": city} for iata, city in AIRPORTS.items()]
    files = {name: rows_of(name) for name in ("weather", "flights")}
    return {**files, "stocks": list(stocks()), "sp500": list(sp500()), "airports": airports}


def fill(cluster, written_ms):
    """Create and fill the topics. `written_ms` is the record timestamp of the log lines."""
    for name, rows in tables().items():
        cluster.create_topic(name, config={"retention.ms": -1})
        with cluster.producer(value_serializer="json") as producer:
            for row in rows:
                producer.send(name, row)
    for name in LINES:
        cluster.create_topic(name, config={"retention.ms": -1})
        with cluster.producer() as producer:
            for line in log_lines(name):
                producer.send(name, line.encode(), timestamp=written_ms)


def fill_duckdb(database, folder):
    """Load the same data into DuckDB."""
    times = {
        "flights": "strptime(date, '%Y/%m/%d %H:%M')",
        "weather": "CAST(date AS DATE)",
        "sp500": "CAST(date AS DATE)",
    }

    def load(name, rows, select):
        path = folder / f"{name}.json"
        path.write_text("\n".join(map(json.dumps, rows)))
        database.execute(f"CREATE TABLE {name} AS {select}", [str(path)])

    for name, rows in tables().items():
        date_column = f" REPLACE ({times[name]} AS date)" if name in times else ""
        types = {"int": "BIGINT", "float": "DOUBLE", "str": "VARCHAR"}
        columns = {column: types[type(value).__name__] for column, value in rows[0].items()}
        load(name, rows, f"SELECT *{date_column} FROM read_json(?, columns={columns})")
    for name, (pattern, columns, time) in IN_DUCKDB.items():
        taken = f"regexp_extract(line, '^{pattern}$', {columns.split()})"
        pid = ", CAST(pid AS BIGINT) AS pid" if "pid" in columns else ""
        lines = ({"line": line} for line in log_lines(name))
        load(
            name,
            lines,
            f"SELECT * REPLACE ({time} AS time{pid}) FROM "
            f"(SELECT unnest({taken}) FROM read_json(?, columns={{'line': 'VARCHAR'}}))",
        )
