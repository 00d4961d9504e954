"""Market data: compute moving-average alerts and the latest prices from a stream of ticks.

    CSV files --> topic "ticks" --streams "strategy"--> topic "alerts"   a price jumped or crossed its average
                                                    --> topic "latest"   compacted: latest price per symbol

The prices in each moving average are kept in a state store, which is as durable as the input offsets. After a
stop or a crash, the program resumes with the state that matches those offsets.

Output is at least once, so some alerts may be written again after a crash. Each alert includes the partition
and offset of its tick, which lets a consumer detect duplicates. Duplicates in "latest" are harmless.

    python examples/market_data.py                                       use generated sample ticks
    python examples/market_data.py stocks.csv sp500-2000.csv             read CSV files with a header row
    python examples/market_data.py ticks.csv --window 50 --jump 5 --data market-data
    python examples/market_data.py trades.csv --symbol-column isin --price-column last --time-column ts

The CSV files are parsed by `price_files.py`, which accepts the formats that spreadsheets export.
"""

import argparse
import csv
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
from price_files import Layout, read_prices

import streamlog
from streamlog import Streams, Topic

TICKS, ALERTS, LATEST = "ticks", "alerts", "latest"
PARTITIONS = 4


class Tick(msgspec.Struct):
    """The price of a symbol at one time. It is stored as JSON and validated against this class when read."""

    symbol: str
    time: str
    price: float


class Alert(msgspec.Struct):
    """A price jump or a crossing of the moving average. `partition` and `offset` identify the tick."""

    symbol: str
    time: str
    kind: str
    price: float
    average: float
    partition: int
    offset: int


def declare_topics(
    cluster: streamlog.Cluster,
) -> tuple[Topic[str, Tick], Topic[str, Alert], Topic[str, Tick | None]]:
    """Return the topics of ticks, alerts and latest prices."""
    # Set no retention time: ticks have historical timestamps, so they would be deleted immediately.
    return (
        cluster.declare_topic(TICKS, key=str, value=Tick, partitions=PARTITIONS),
        cluster.declare_topic(ALERTS, key=str, value=Alert, partitions=1),
        cluster.declare_topic(LATEST, key=str, value=Tick, partitions=1, table=True),
    )


def build_strategy(cluster: Any, window: int, jump_percent: float) -> Streams:
    """Build the application that reads ticks and writes alerts and latest prices."""

    def alert(record: Any, prices: Any) -> Alert | None:
        """Return an alert if the price jumped or crossed its moving average, and None otherwise."""
        tick: Tick = record.value
        before = prices.get(tick.symbol, [])[-window:]
        after = prices[tick.symbol] = [*before, tick.price][-window:]
        kind = alert_kind(before or [tick.price], after, len(before) == window, jump_percent)
        if kind is None:
            return None
        average = round(mean(after), 4)
        return Alert(tick.symbol, tick.time, kind, tick.price, average, record.partition, record.offset)

    # The stored prices depend on the window size. With the size in the function's name, a run with a
    # different size raises TopologyChangedError instead of reusing them.
    alert.__name__ = f"alert-{window}"
    app = Streams(cluster, "strategy", exactly_once=False)
    ticks, alerts, latest = declare_topics(cluster)
    stream = app.stream(ticks)
    stream.process(alert, store="prices").to(alerts)
    stream.to_table("newest").to(latest)
    return app


def alert_kind(before: list[float], after: list[float], is_full: bool, jump_percent: float) -> str | None:
    """Return the kind of alert, if any, given a symbol's recent prices before and after a tick."""
    last, price = before[-1], after[-1]
    if last and abs(price / last - 1) * 100 >= jump_percent:
        return "jump up" if price > last else "jump down"
    if is_full and last <= mean(before) and price > mean(after):
        return "crossed up"
    if is_full and last >= mean(before) and price < mean(after):
        return "crossed down"
    return None


def mean(prices: list[float]) -> float:
    return sum(prices) / len(prices)


def run(
    files: list[Path], data: str, layout: Layout, window: int, jump_percent: float
) -> tuple[dict[str, Tick], list[Alert], int]:
    """Publish the ticks in the files and process them.

    Returns:
        The latest tick of each symbol, all alerts so far, and the number of ticks published by this run.
    """
    with streamlog.open(data, sync="normal") as cluster:
        ticks, alerts, latest = declare_topics(cluster)
        count = 0
        with cluster.producer(compression="zstd") as producer:
            for path in files:
                same_name = [other for other in files if other.stem == path.stem]
                name = path.stem if len(same_name) == 1 else str(path)
                for symbol, time, price, timestamp_ms in read_prices(path, layout):
                    tick = Tick(symbol or name, time, price)
                    producer.send(ticks, tick, key=tick.symbol, timestamp=timestamp_ms)
                    count += 1
        app = build_strategy(cluster, window, jump_percent)
        try:
            app.run(stop_at_end=True)
        except streamlog.errors.TopologyChangedError:  # The window size changed, so rebuild the state.
            app.reset("prices")
            app.run(stop_at_end=True)
        cluster.clean()
        prices = {record.key: record.value for record in latest.read() if record.value is not None}
        return prices, [record.value for record in alerts.read()], count


def write_sample_ticks(directory: Path) -> list[Path]:
    """Write ticks for two symbols: WAVE crosses its moving average, and STEP jumps twice."""
    path = directory / "ticks.csv"
    with path.open("w") as file:
        file.write("symbol,date,price\n")
        for day in range(200):
            date = datetime.fromtimestamp(day * 86_400, UTC).strftime("%Y-%m-%d")
            file.write(f"WAVE,{date},{100 + abs(day % 40 - 20) / 2}\n")
            file.write(f"STEP,{date},{10 if day < 80 else 13 if day < 150 else 9}\n")
    return [path]


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "files", nargs="*", type=Path, metavar="CSV", help="price files to read (default: generated samples)"
    )
    parser.add_argument(
        "--window",
        type=int,
        default=20,
        metavar="N",
        help="number of ticks in the moving average (default: 20)",
    )
    parser.add_argument(
        "--jump",
        type=float,
        default=20,
        metavar="PERCENT",
        help="alert when a price changes by at least this much in one tick (default: 20)",
    )
    parser.add_argument("--data", metavar="DIR", help="data directory (default: a temporary directory)")
    parser.add_argument(
        "--symbol-column", metavar="NAME", help="default: symbol or ticker, or else use the file name"
    )
    parser.add_argument("--price-column", metavar="NAME", help="default: price or close")
    parser.add_argument("--time-column", metavar="NAME", help="default: time, timestamp or date")
    parser.add_argument("--decimal", choices=(".", ","), help="decimal separator (default: detected)")
    parser.add_argument(
        "--time-format", metavar="FORMAT", help="strptime format, such as %%d/%%m/%%Y (default: detected)"
    )
    options = parser.parse_args(arguments)
    for path in options.files:
        if not path.exists():
            parser.error(f"no such file or directory: {path}")
    layout = Layout(
        options.symbol_column, options.price_column, options.time_column, options.decimal, options.time_format
    )
    with tempfile.TemporaryDirectory() as scratch:
        files = options.files or write_sample_ticks(Path(scratch))
        data = options.data or f"{scratch}/data"
        try:
            latest, alerts, count = run(files, data, layout, options.window, options.jump)
        except (OSError, csv.Error, streamlog.errors.StreamlogError) as error:
            print(error, file=sys.stderr)
            return 1
    print(f"published {count} ticks; {len(latest)} symbols and {len(alerts)} alerts in total")
    for symbol, tick in sorted(latest.items()):
        symbol_alerts = [alert for alert in alerts if alert.symbol == symbol]
        newest = (
            f"; newest alert: {symbol_alerts[-1].kind} at {symbol_alerts[-1].price:g} on {symbol_alerts[-1].time}"
            if symbol_alerts
            else ""
        )
        print(f"{symbol:12} latest {tick.price:10g} on {tick.time:12} {len(symbol_alerts):4} alerts{newest}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
