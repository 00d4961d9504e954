"""examples/market_data.py computes alerts and latest prices, also when the input is split over two runs."""

import csv
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import streamlog
from tests.support.sample_data import sample_files


def ticks(path: Path, rows: list[tuple[str, float]]) -> Path:
    path.write_text(
        "symbol,date,price\n" + "".join(f"{s},2024-01-{n % 28 + 1:02},{p}\n" for n, (s, p) in enumerate(rows))
    )
    return path


def run(
    example: ModuleType, files: list[Path], data: Path, window: int = 3, jump: float = 50
) -> tuple[dict[str, Any], list[Any]]:
    latest, alerts, _ = example.run(files, str(data), example.Layout(), window, jump)
    return latest, alerts


def test_sample(example: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    assert example.main([]) == 0
    output = capsys.readouterr().out.splitlines()
    assert output[0].startswith("published 400 ticks; 2 symbols and ")
    assert [line.split()[:3] for line in output[1:]] == [["STEP", "latest", "9"], ["WAVE", "latest", "109.5"]]


def test_alerts(example: ModuleType, tmp_path: Path) -> None:
    rows = [("UP", p) for p in (10, 9, 8, 7, 6, 11)] + [("JUMP", 10), ("JUMP", 20), ("FLAT", 5), ("FLAT", 5)]
    latest, alerts = run(example, [ticks(tmp_path / "t.csv", rows)], tmp_path / "data", jump=90)
    assert sorted((a.symbol, a.kind, a.price, a.average) for a in alerts) == [
        ("JUMP", "jump up", 20, 15), ("UP", "crossed up", 11, 8)
    ]  # fmt: skip
    assert {symbol: tick.price for symbol, tick in latest.items()} == {"UP": 11, "JUMP": 20, "FLAT": 5}


def test_price_that_touches_the_average_on_its_way_through_is_a_crossing(example, tmp_path) -> None:
    rows = [("A", price) for price in (20, 12, 10, 11, 15)]  # 11 is the mean of 12, 10 and 11
    _, alerts = run(example, [ticks(tmp_path / "t.csv", rows)], tmp_path / "data", window=3, jump=90)
    assert [(alert.kind, alert.price, alert.average) for alert in alerts] == [("crossed up", 15, 12)]


def test_windows_are_rebuilt_from_the_log(example: ModuleType, tmp_path: Path) -> None:
    """Two runs over half of the input each give the same alerts as one run over all of it."""
    rows = [("A" if n % 3 else "B", 10 + (n * 7) % 11) for n in range(200)]
    whole = run(example, [ticks(tmp_path / "whole.csv", rows)], tmp_path / "one")
    for half in (rows[:117], rows[117:]):
        parts = run(example, [ticks(tmp_path / "half.csv", half)], tmp_path / "two")

    def comparable(alerts: list[Any]) -> list[Any]:
        return sorted((a.partition, a.offset, a.symbol, a.kind, a.price, a.average) for a in alerts)

    assert len(whole[1]) > 20
    assert comparable(parts[1]) == comparable(whole[1])


def test_changed_window_size_is_filled_from_earlier_ticks(example: ModuleType, tmp_path: Path) -> None:
    """The alerts are the same as if the earlier run had used the new size."""
    rows = [("A" if n % 3 else "B", 10 + (n * 7) % 11) for n in range(200)]
    whole = run(example, [ticks(tmp_path / "whole.csv", rows)], tmp_path / "one", window=9)
    run(example, [ticks(tmp_path / "first.csv", rows[:117])], tmp_path / "two")
    with streamlog.open(tmp_path / "two") as cluster:
        before = [partition.high_watermark for partition in cluster.topic(example.TICKS)]
    parts = run(example, [ticks(tmp_path / "second.csv", rows[117:])], tmp_path / "two", window=9)

    def newer(alerts: list[Any]) -> list[Any]:
        later = [alert for alert in alerts if alert.offset >= before[alert.partition]]
        return sorted((a.partition, a.offset, a.symbol, a.kind, a.price, a.average) for a in later)

    assert newer(parts[1]) == newer(whole[1]) != []


def test_latest_is_compacted(example: ModuleType, tmp_path: Path) -> None:
    for n in range(5):
        latest, _ = run(example, [ticks(tmp_path / "t.csv", [("A", n), ("B", n)])], tmp_path / "data")
    with streamlog.open(tmp_path / "data") as cluster:
        kept = cluster.topic(example.LATEST)[0].read()
    assert {symbol: tick.price for symbol, tick in latest.items()} == {"A": 4, "B": 4}
    # The newest batch is never compacted, so a key can appear twice. How ticks are batched varies.
    assert 2 <= len(kept) <= 4


def test_files_without_a_symbol_are_distinguished_by_path(example: ModuleType, tmp_path: Path) -> None:
    files = [tmp_path / name for name in ("a/day.csv", "b/day.csv", "index.csv")]
    for price, file in enumerate(files):
        file.parent.mkdir(exist_ok=True)
        file.write_text(f"Close\n{price}\n")
    latest, _ = run(example, files, tmp_path / "data")
    assert {symbol: tick.price for symbol, tick in latest.items()} == {
        str(files[0]): 0,
        str(files[1]): 1,
        "index": 2,
    }


@pytest.mark.parametrize(
    ("name", "message"),
    [("t.csv.gz", "is truncated"), ("gzip.csv", "compressed data"), ("long.csv", "field larger than")],
)
def test_unreadable_file_is_reported(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str, message: str
) -> None:
    long_row = b"x" * (csv.field_size_limit() + 1)  # an earlier import may have raised the limit
    (tmp_path / name).write_bytes(b"price\n" + long_row if name == "long.csv" else b"\x1f\x8b\x08\x00")
    assert example.main([str(tmp_path / name)]) == 1
    assert message in capsys.readouterr().err


def test_unknown_column(example: ModuleType, tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match=r"no column named last \(columns: symbol, date, price\)"):
        example.main([str(ticks(tmp_path / "t.csv", [("A", 1)])), "--price-column", "last"])


def test_real_prices(example: ModuleType, tmp_path: Path) -> None:
    files = sample_files("stocks.csv", "sp500-2000.csv")
    latest, alerts = run(example, files, tmp_path / "data", window=20, jump=20)
    with files[0].open(newline="") as file:
        stocks = list(csv.DictReader(file))
    with files[1].open(newline="") as file:
        days = list(csv.DictReader(file))
    last = {row["symbol"]: float(row["price"]) for row in stocks} | {"sp500-2000": float(days[-1]["close"])}
    assert {symbol: tick.price for symbol, tick in latest.items()} == last
    with streamlog.open(tmp_path / "data") as cluster:
        assert sum(partition.high_watermark for partition in cluster.topic(example.TICKS)) == len(
            stocks
        ) + len(days)
    assert {alert.symbol for alert in alerts} == set(last)


def test_missing_file_is_a_usage_error(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as raised:
        example.main([str(tmp_path / "nowhere")])
    assert (
        raised.value.code == 2
        and f"no such file or directory: {tmp_path / 'nowhere'}" in capsys.readouterr().err
    )
