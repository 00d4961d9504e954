"""Scenarios that follow the warnings about times without a zone in windows that have one."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, datetime
from zoneinfo import ZoneInfo

from streamlog import Streams, col, tumbling
from tests.streams.remedies.shop import follows
from tests.streams.scenes import warned

OSLO = ZoneInfo("Europe/Oslo")


@dataclass
class Charge:
    kwh: int
    time: datetime


def charges_of(shop, zone=None):
    """Write 100 kWh in the last hour of October, and 7 in November."""
    charges = shop.cluster.declare_topic("charges", key=str, value=Charge, partitions=2)
    charges.write(Charge(100, datetime(2024, 10, 31, 23, 30, tzinfo=zone)), key="a")
    charges.write(Charge(7, datetime(2024, 11, 1, 12, tzinfo=zone)), key="a")
    return charges


@follows("[naive-event-time]")
def naive_event_time(shop):
    def in_october(name, time, zone=OSLO.key):
        app = Streams(shop.cluster, name)
        events = app.stream(charges, timestamp=time)
        events.group_by(col.kwh).window(tumbling("1mo", timezone=zone, keep="90d")).count("n")
        app.run(stop_at_end=True)
        return [each.value for each in app.store("n").windows(100, date(2024, 10, 1), date(2024, 11, 1))]

    charges = charges_of(shop)
    assert in_october("naive", col.time) == []
    assert "2024-10-31T23:30:00+01:00" in shop.warning("naive-event-time")
    assert in_october("aware", lambda event: event.time.replace(tzinfo=OSLO)) == [1]
    assert in_october("utc", col.time, "UTC") == [1] and not warned()
