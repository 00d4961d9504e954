"""The time, level and message of log lines whose format is not known by name."""

import random
from datetime import datetime

import pytest

import streamlog
from streamlog.client.reading.log_layouts import TopicLayouts
from streamlog.client.reading.log_parser import ParsedLines
from streamlog.columns import Columns
from streamlog.errors import SqlError
from streamlog.files.log_lines import columns_of, format_of
from streamlog.sql.functions.timestamps import to_ms

SECOND = datetime(2026, 1, 5, 10, 0, 1)
MILLI = SECOND.replace(microsecond=120_000)

LAYOUTS = {
    "bracketed": ("2026-01-05 10:00:01,120 [ERROR] shop.pay: no reply", MILLI, "ERROR"),
    "basicConfig": ("ERROR:root:no reply", None, "ERROR"),
    "colons": ("2026-01-05 10:00:01,120:ERROR:shop.pay:no reply", MILLI, "ERROR"),
    "dashes": ("2026-01-05 10:00:01,120 - ERROR - no reply", MILLI, "ERROR"),
    "name first": ("2026-01-05 10:00:01,120 shop         ERROR    no reply", MILLI, "ERROR"),
    "name like a level": ("2026-01-05 10:00:01,120 | trace | ERROR | no reply", MILLI, "ERROR"),
    "name with a level": ("2026-01-05 10:00:01,120 [server:error] [INFO] no reply", MILLI, "INFO"),
    "no-break spaces": ("2026-01-05\xa010:00:01,120\xa0-\xa0shop\xa0-\xa0ERROR\xa0-\xa0no reply", MILLI, "ERROR"),
    "truncated level": ("2026-01-05 10:00:01,120 [MainThread  ] [WARNI]  no reply", MILLI, "WARNI"),
    "name and level": ("shop - ERROR - no reply", None, "ERROR"),
    "db2": ("2026-01-05-10.00.01.120000 [ERROR] no reply", MILLI, "ERROR"),
    "unpadded": ("20260105-10:0:1:12|ERROR|no reply", SECOND.replace(microsecond=12_000), "ERROR"),
    "date": ("Sun Jan  5 10:00:01 WAT 2025 no reply", SECOND.replace(year=2025), None),
    "thread and name": ("2026-01-05 10:00:01,120 - MainThread - shop - ERROR - no reply", MILLI, "ERROR"),
    "django": ("ERROR 2026-01-05 10:00:01,120 views 31 1402 no reply", MILLI, "ERROR"),
    "level first": ("[ERROR] [2026-01-05 10:00:01] no reply", SECOND, "ERROR"),
    "flask": ("[2026-01-05 10:00:01,120] ERROR in app: no reply", MILLI, "ERROR"),
    "gunicorn": ("[2026-01-05 12:00:01 +0200] [31] [ERROR] no reply", SECOND, "ERROR"),
    "uvicorn": ("ERROR:    no reply", None, "ERROR"),
    "celery": ("[2026-01-05 10:00:01,120: ERROR/ForkPoolWorker-1] no reply", MILLI, "ERROR"),
    "airflow": ("[2026-01-05T10:00:01.120+0000] {taskinstance.py:12} ERROR - no reply", MILLI, "ERROR"),
    "structlog": ("2026-01-05 10:00:01 [error    ] no reply", SECOND, "error"),
    "postgres": ("2026-01-05 11:00:01.120 CET [31] ann@shop ERROR:  no reply", MILLI, "ERROR"),
    "postgres log": ("2026-01-05 13:00:01.120 +03 [31] LOG:  no reply", MILLI, "LOG"),
    "mysql": ("2026-01-05T10:00:01.120000Z 0 [Warning] [MY-010068] [Server] no reply", MILLI, "Warning"),
    "mariadb": ("2026-01-05 10:00:01 0 [Note] InnoDB: no reply", SECOND, "Note"),
    "redis": ("1:M 05 Jan 2026 10:00:01.120 # no reply", MILLI, "WARNING"),
    "logfmt": ('time="2026-01-05T10:00:01Z" level=error msg="no reply" try=3', SECOND, "error"),
    "logfmt reordered": ('level=warn caller=a.go:1 ts=2026-01-05T10:00:01.12Z msg="no reply"', MILLI, "warn"),
    "logfmt after time": ('2026-01-05T10:00:01Z level=info msg="no reply"', SECOND, "info"),
    "go": ("2026/01/05 10:00:01 no reply", SECOND, None),
    "zap": ("2026-01-05T10:00:01.120Z\terror\tshop/pay.go:12\tno reply", MILLI, "error"),
    "glog": ("E0105 10:00:01.120000       1 pay.go:12] no reply", MILLI, "ERROR"),
    "ruby": ("E, [2026-01-05T10:00:01.120000 #31] ERROR -- : no reply", MILLI, "ERROR"),
    "monolog": ("[2026-01-05 10:00:01] production.ERROR: no reply", SECOND, "ERROR"),
    "php": ("[05-Jan-2026 10:00:01 UTC] PHP Warning:  no reply", SECOND, "Warning"),
    "php fatal": ("[05-Jan-2026 10:00:01 UTC] PHP Fatal error:  no reply", SECOND, "Fatal"),
    "serilog": ("2026-01-05 05:00:01.120 -05:00 [ERR] no reply", MILLI, "ERR"),
    "nlog": ("2026-01-05 10:00:01.1200|ERROR|Shop.Pay|no reply", MILLI, "ERROR"),
    "pipes": ("2026-01-05 10:00:01 | shop | ERROR | no reply", SECOND, "ERROR"),
    "logback": ("10:00:01.120 [main] ERROR com.shop.Pay - no reply", None, "ERROR"),
    "tomcat": ("05-Jan-2026 10:00:01.120 SEVERE [main] org.shop.Pay.run no reply", MILLI, "SEVERE"),
    "java": ("Jan 05, 2026 10:00:01 AM org.shop.Pay run\nSEVERE: no reply", SECOND, "SEVERE"),
    "cassandra": ("WARN  [main] 2026-01-05 10:00:01,120 Pay.java:12 - no reply", MILLI, "WARN"),
    "elasticsearch": ("[2026-01-05T10:00:01,120][WARN ][o.e.n.Node ] [node-1] no reply", MILLI, "WARN"),
    "env_logger": ("[2026-01-05T10:00:01Z ERROR shop::pay] no reply", SECOND, "ERROR"),
    "winston": ("2026-01-05T10:00:01.120Z error: no reply", MILLI, "error"),
    "rabbitmq": ("2026-01-05 10:00:01.120+00:00 [error] <0.31.0> no reply", MILLI, "error"),
    "rfc 5424": ("<35>1 2026-01-05T10:00:01.12Z web1 shop 31 ID7 - no reply", MILLI, "ERROR"),
    "rfc 3164": ("<12>Jan  5 10:00:01 web1 shop: no reply", SECOND, "WARNING"),
    "syslog with level": ("Jan  5 10:00:01 web1 shop[31]: ERROR no reply", SECOND, "ERROR"),
    "logcat": ("01-05 10:00:01.120  1702  2395 E Shop: no reply", MILLI, "ERROR"),
    "windows": ("2026-01-05 10:00:01, Error                 CBS    no reply", SECOND, "Error"),
    "docker": ("2026-01-05T10:00:01.120000000Z stderr F ERROR no reply", MILLI, "ERROR"),
    "dotted date": ("05.01.2026 10:00:01 ERROR no reply", SECOND, "ERROR"),
    "ctime": ("Mon Jan  5 10:00:01 2026 [warn] no reply", SECOND, "warn"),
    "epoch": ("[1767607201] Warning: no reply", SECOND, "Warning"),
    "jupyter": ("[E 2026-01-05 10:00:01.120 ServerApp] no reply", MILLI, "ERROR"),
    "tornado": ("[W 260105 10:00:01 web:1789] no reply", SECOND, "WARNING"),
    "mongodb": ("2026-01-05T10:00:01.120+0000 E  NETWORK  [conn1] no reply", MILLI, "ERROR"),
    "no seconds": ("2026-01-05 10:00 ERROR no reply", SECOND.replace(second=0), "ERROR"),
    "sentence": ("2026-01-05 10:00:01 Connection failed: no reply", SECOND, None),
}  # fmt: skip


def parse(*lines: str, read_on: str = "2026-02-01") -> list[dict]:
    format = format_of(lines)
    if format is None:
        return []
    values = [line.encode() for line in lines]
    part = Columns("logs", 0, range(len(lines)), [to_ms(read_on)] * len(lines), values=values)
    names = columns_of(format)
    parsed = ParsedLines(part, names, TopicLayouts(lambda starts: [] if starts else [part], format), format)
    columns = [parsed.column(name, lambda *_: None) for name in names]
    return [dict(zip(names, row, strict=True)) for row in zip(*columns, strict=True)]


@pytest.mark.parametrize("name", LAYOUTS)
def test_time_and_level_are_found(name: str) -> None:
    line, time, level = LAYOUTS[name]
    trace = '\nTraceback (most recent call last):\n  File "pay.py", line 4\nKeyError: 7'
    single, multiline = parse(line, line + trace)
    assert (single.get("time"), single.get("level")) == (time, level)
    assert single["message"].endswith("no reply") and "10:00:01" not in single["message"]
    assert "host" not in single or single["host"] == "web1"
    assert multiline == {**single, "message": single["message"] + trace}


def test_layouts_can_be_mixed_in_one_topic() -> None:
    dated = [layout for layout in LAYOUTS.values() if layout[1]]
    for majority in ([], ["2026-01-05 10:00:01 INFO up"] * 100, ["Jan  5 10:00:01 web1 cron[1]: up"] * 100):
        rows = parse(*(line for line, _, _ in dated), *majority)
        assert [(row["time"], row["level"]) for row in rows[: len(dated)]] == [one[1:] for one in dated]


def test_sql_counts_levels_between_stack_traces() -> None:
    lines = ["2026-01-05 10:00:01,120 [ERROR] shop.pay: no reply", "Error: timeout", *["\tat Pay.run"] * 20]
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("logs")
        with cluster.producer() as producer:
            producer.send_many("logs", [(None, line.encode()) for line in lines])
        [row] = cluster.sql("SELECT * FROM logs WHERE level IS NOT NULL")
    assert row._asdict() == {"time": MILLI, "level": "ERROR", "component": "shop.pay", "message": "no reply"}


@pytest.mark.parametrize(
    "message",
    [
        "retrying after ERROR 7",
        "GET /cart returned ERROR",
        "status=ERROR",
        "reading /var/log/ERROR.txt",
        "an error occurred",
        "request failed with error: timeout",
        "ERROR_COUNT is 3",
        "got ERROR from db",
        "got ERROR: timeout",
        "loaded CONFIG from disk",
        "retrying (error) now",
        "error reading file",
    ],
)
def test_level_in_a_message_is_not_the_level(message: str) -> None:
    rows = parse(f"[2026-01-05 10:00:01] {message}", f"[2026-01-05 10:00:01] [INFO] {message}")
    assert [(row["level"], row["message"]) for row in rows] == [(None, message), ("INFO", message)]


@pytest.mark.parametrize(
    "line",
    [
        "to be or not to be",
        "the meeting was moved to 2026-01-05 10:00:01",
        "2026-01-05 10:00:01,21.5,Oulu",
        "7,Oulu,2026-01-05 10:00:01",
        "7,ERROR,Oulu",
        "1767607201",
        "x=1 y=2",
    ],
)
def test_other_text_is_not_a_log(line: str) -> None:
    assert parse(line) == []


def test_level_after_plain_words_is_found_by_its_position() -> None:
    rows = parse("2026-01-05 10:00:01 main shop ERROR no reply", "2026-01-05 10:00:01 main db Info is up")
    assert [(row["level"], row["message"]) for row in rows] == [("ERROR", "no reply"), ("Info", "is up")]


@pytest.mark.parametrize(
    "layout",
    ["{time} shop {level} {message}", "{time} shop {level}: {message}", "{level} shop {time} {message}"],
)
def test_header_like_a_sentence_is_accepted_if_it_is_the_rule(layout: str) -> None:
    lines = [layout.format(time=SECOND, level="ERROR", message="no reply")] * 6
    for others in ([], [f"{SECOND} INFO up"] * 10):
        first = parse(*lines, *others)[0]
        assert (first["time"], first["level"], first["message"]) == (SECOND, "ERROR", "no reply")


def test_log_without_levels_has_no_level_column() -> None:
    rows = parse(f"{SECOND} up", f"{SECOND} got ERROR from db")
    assert rows[1] == {"time": SECOND, "message": "got ERROR from db"}


@pytest.mark.parametrize("header", ["WARNING:root:", "WARNING: ", "1767607201.0 WARNING "])
def test_time_in_a_message_is_not_the_time(header: str) -> None:
    message = "expires 2030-01-01 10:00:00 soon"
    row = parse(header + message, header + "up")[0]
    assert row.get("time") == (SECOND if header[0].isdigit() else None)
    assert (row["level"], row["message"]) == ("WARNING", message)


def test_number_after_the_time_belongs_to_the_message() -> None:
    for line in ("Jan  5 10:00:01 2048 bytes", "2026-01-05 10:00:01 -1250 items"):
        assert parse(line) == [{"time": SECOND, "message": line.partition(":01 ")[2]}]


def test_year_comes_from_a_date_in_the_header() -> None:
    assert parse("- 2019.01.05 web1 Jan 5 10:00:01 cron: up")[0]["time"] == SECOND.replace(year=2019)


def test_postgres_message_keeps_its_label() -> None:
    assert parse(f"{SECOND} UTC [31] LOG:  duration: 12 ms")[0]["message"] == "duration: 12 ms"


def test_message_keeps_its_no_break_spaces() -> None:
    assert parse("2026-01-05\xa010:00:01 [INFO] 5\xa0kg")[0]["message"] == "5\xa0kg"


@pytest.mark.parametrize("day", ["01/05/26", "01-05-26", "26.01.05", "1/5/2026"])
def test_ambiguous_date_is_an_error(day: str) -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("logs")
        with cluster.producer() as producer:
            producer.send("logs", f"{day} 10:00:01 [INFO] up".encode())
        with pytest.raises(SqlError, match=f"{day}.*--date-order"):
            cluster.sql("SELECT time, level FROM logs")


def test_order_of_day_and_month_is_never_guessed() -> None:
    def times(*dates: str) -> list[object]:
        return [row.get("time", "no column") for row in parse(*(f"{one} 10:00:01 INFO up" for one in dates))]

    assert times("01/05/2026", "01/13/2026") == [SECOND, SECOND.replace(day=13)]
    assert times("05/01/2026", "13/01/2026") == [SECOND, SECOND.replace(day=13)]
    assert times("01/05/26", "01/13/26") == [SECOND, SECOND.replace(day=13)]
    assert times("01/05/2026", "01/06/2026") == [None] * 2
    assert times("05/01/26", "06/01/26", "13/01/26") == [SECOND.replace(day=day) for day in (5, 6, 13)]
    assert times("12/25/98") == [datetime(1998, 12, 25, 10, 0, 1)]
    assert times("26/01/05", "26/01/05", "13/01/2026")[:2] == [SECOND] * 2
    assert times("2026-01-05", "2026-01-05", "01/06/2026") == [SECOND, SECOND, None]


@pytest.mark.parametrize(
    ("written", "read_on", "expected"),
    [
        ("Jan  1 00:30:00", "2025-12-31 22:30", datetime(2026, 1, 1, 0, 30)),  # a zone ahead of UTC
        ("Dec 31 23:30:00", "2026-01-01 04:30", datetime(2025, 12, 31, 23, 30)),
        ("Feb 30 23:59:59", "2026-03-10", None),
        ("Feb 29 12:00:00", "2025-01-10", datetime(2024, 2, 29, 12)),
        ("Feb 29 12:00:00", "2028-01-10", datetime(2024, 2, 29, 12)),
    ],
)
def test_missing_year_is_the_latest_possible(written: str, read_on: str, expected: datetime) -> None:
    assert parse(f"{written} web1 cron[1]: up", read_on=read_on)[0]["time"] == expected


def test_mutated_lines_never_raise() -> None:
    generator = random.Random(1)
    for line, _, _ in LAYOUTS.values():
        lines = [line] * 20
        for _ in range(20):
            at = generator.randrange(len(line))
            lines.append(line[:at] + generator.choice(["", "9", "99", "\n", "٣", "[", " "]) + line[at + 1 :])
        assert len(parse(*lines, "")) == 41
