"""Times without a zone, on a machine that is not in UTC."""

import time
from dataclasses import dataclass
from datetime import datetime, timezone

import pytest

from streamlog import connectors, serde
from tests.connectors.importing import copy

pytestmark = pytest.mark.posix("time.tzset")


@dataclass
class Payment:
    at: datetime


@pytest.fixture(autouse=True)
def five_hours_behind(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "EST5")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("pattern", [None, r"(?P<time>\S+) (?P<message>.*)"])
@pytest.mark.parametrize(("zone", "suffix"), [(None, ""), (None, "-05:00"), (timezone.utc, "")])
def test_last_hour_of_a_log(cluster, tmp_path, pattern, zone, suffix):
    (tmp_path / "a.log").write_text(f"{datetime.now(zone):%Y-%m-%dT%H:%M:%S}{suffix} ERROR no reply\n")
    cluster.create_topic("t", partitions=2)
    copy(cluster, connectors.files(tmp_path / "a.log", pattern=pattern))
    rows = cluster.sql("SELECT * FROM t WHERE time > NOW() - INTERVAL 1 HOUR")
    if not (zone or suffix):
        assert len(rows) == 0 and "log-times-are-local" in str(rows.warnings)
        rows = cluster.sql(
            "SELECT * FROM t WHERE CONVERT_TZ(time, '-05:00', 'UTC') > NOW() - INTERVAL 1 HOUR"
        )
    assert len(rows) == 1 and not rows.warnings


def test_naive_datetime_in_avro(cluster, caplog):
    pytest.importorskip("fastavro")
    payments, local = cluster.declare_topic("t", value=serde.avro(Payment)), datetime(2026, 1, 15, 9, 30)
    payments.write(Payment(local.astimezone()))
    assert next(payments.read()).value.at.timestamp() == local.timestamp() and not caplog.text
    payments.write(Payment(local))
    assert "naive-datetime" in caplog.text
