"""The named log formats, and lines that match none."""

from datetime import datetime

import pytest

import streamlog
from streamlog.sql.functions.timestamps import to_ms

LINES = {
    "apache_error": (
        "[Mon Jan 05 10:00:01 2026] [error] [client 10.0.0.7] File does not exist: /var/www/x",
        {"level": "error", "client": "10.0.0.7", "message": "File does not exist: /var/www/x"},
    ),
    "apache_access": (
        '10.0.0.7 - ann [05/Jan/2026:10:00:01 +0200] "GET /cart?id=1 HTTP/1.1" 200 512 "-" "curl/8.0"',
        {"host": "10.0.0.7", "user": "ann", "method": "GET", "path": "/cart?id=1", "status": 200, "agent": "curl/8.0"},
    ),
    "hdfs": (
        "260105 100001 148 WARN dfs.DataNode$Receiver: block 7 is late",
        {"pid": 148, "level": "WARN", "component": "dfs.DataNode$Receiver", "message": "block 7 is late"},
    ),
    "spark": (
        "26/01/05 10:00:01 INFO storage.BlockManager: Found block rdd_2 locally",
        {"time": datetime(2026, 1, 5, 10, 0, 1), "level": "INFO", "component": "storage.BlockManager"},
    ),
    "zookeeper": (
        "2026-01-05 10:00:01,747 - WARN  [Worker:188978561024:Manager$Worker@688] - Send worker: leaving",
        {"level": "WARN", "component": "Manager$Worker", "message": "Send worker: leaving"},
    ),
    "python": ("2026-01-05 10:00:01,747 ERROR no reply", {"level": "ERROR", "component": None, "message": "no reply"}),
    "coloured": (
        "2026-01-05 10:00:01,747 \x1b[1;31mERROR\x1b[0m no reply", {"level": "ERROR", "message": "no reply"}
    ),
    "python with names": (
        "2026-01-05 10:00:01,747 - shop.cart - ERROR - no reply - again",
        {"level": "ERROR", "component": "shop.cart", "message": "no reply - again"},
    ),
    "loguru": (
        "2026-01-05 10:00:01.747 | WARNING  | shop.cart:pay:12 - no reply",
        {"level": "WARNING", "component": "shop.cart:pay:12", "message": "no reply"},
    ),
    "spring": (
        "2026-01-05T10:00:01.747Z  INFO 31 --- [shop] [           main] com.shop.App         : Started App in 2 s",
        {"level": "INFO", "pid": 31, "thread": "main", "component": "com.shop.App", "message": "Started App in 2 s"},
    ),
    "logback": (
        "2026-01-05 10:00:01,747 [main] WARN  com.shop.App - [cart] late: 2 s",
        {"thread": "main", "level": "WARN", "component": "com.shop.App", "message": "[cart] late: 2 s"},
    ),
    "hadoop": (
        "2026-01-05 10:00:01,747 WARN  [Thread[IPC 1,5,main]] org.shop.Runner: late: 2 s",
        {"thread": "Thread[IPC 1,5,main]", "level": "WARN", "component": "org.shop.Runner", "message": "late: 2 s"},
    ),
    "level before thread": (
        "[2026-01-05 10:00:01,747] WARN [main] shop.Runner - late",
        {"thread": "main", "level": "WARN", "component": "shop.Runner", "message": "late"},
    ),
    "kafka with a colon": (
        "[2026-01-05 10:00:01,747] INFO [Broker id=1] Stopped: 2 (kafka.server.KafkaServer)",
        {"thread": None, "component": None, "message": "[Broker id=1] Stopped: 2 (kafka.server.KafkaServer)"},
    ),
    "kafka": (
        "[2026-01-05 10:00:01,747] WARN [Broker id=1] Leader is slow (kafka.server.KafkaServer)",
        {"level": "WARN", "message": "[Broker id=1] Leader is slow (kafka.server.KafkaServer)"},
    ),
    "nginx_error": (
        '2026/01/05 10:00:01 [error] 31#31: *1 open() "/x" failed, client: 10.0.0.7',
        {"level": "error", "pid": 31, "message": '*1 open() "/x" failed, client: 10.0.0.7'},
    ),
    "journald": (
        "2026-01-05T10:00:01+0000 web1 sshd[24200]: Invalid user eve",
        {"host": "web1", "program": "sshd", "pid": 24200, "message": "Invalid user eve"},
    ),
    "syslog": (
        "Jan  5 10:00:01 web1 sshd[24200]: Invalid user eve from 10.0.0.9",
        {"host": "web1", "program": "sshd", "pid": 24200, "message": "Invalid user eve from 10.0.0.9"},
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", LINES)
def test_lines_of_a_known_format_have_columns(name):
    line, expected = LINES[name]
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("logs")
        with cluster.producer() as producer:
            for one in (line, line + "\r", "  at Main.java:7"):
                producer.send("logs", one.encode())
        first, second, trace = cluster.sql(f"SELECT {', '.join(expected)}, value FROM logs")
        assert first._asdict() == {**expected, "value": line}
        assert list(second)[:-1] == list(first)[:-1], "the line ending is not part of a column"
        assert trace._asdict() == {**dict.fromkeys(expected), "value": "  at Main.java:7"}


def test_time_column():
    """Times are in UTC. A date without a year is its last occurrence before the record's timestamp."""
    whole = datetime(2026, 1, 5, 10, 0, 1)
    others = {
        name: whole.replace(microsecond=747_000) for name, (line, _) in LINES.items() if "01,747" in line
    }
    others |= dict.fromkeys(("loguru", "spring"), whole.replace(microsecond=747_000))
    others["apache_access"] = whole.replace(hour=8)
    for name, (line, _) in LINES.items():
        with streamlog.open(":memory:") as cluster:
            cluster.create_topic("logs", config={"retention.ms": -1})
            with cluster.producer() as producer:
                for written in ("2026-01-04 20:00", "2026-11-30"):
                    producer.send("logs", line.encode(), timestamp=to_ms(written))
            found = cluster.sql("SELECT time FROM logs WHERE time > '2026-01-01' AND HOUR(time) < 12")
            assert [row.time for row in found] == [others.get(name, whole)] * 2, name


def test_other_text_has_only_the_value_column():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("words")
        with cluster.producer() as producer:
            producer.send("words", b"to be")
        assert cluster.sql("SELECT * FROM words")[0]._asdict() == {"value": "to be"}
