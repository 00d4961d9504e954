"""pydantic models as the declared type of a stream."""

import pydantic
import pytest

from streamlog.streams import col, collect
from tests.streams.driving import drive, last_values


class Visit(pydantic.BaseModel):
    page: str
    ms: int = pydantic.Field(alias="durationMs", ge=0)


@pytest.mark.parametrize("way", ["all at once", "restarts"])
def test_pydantic_models_are_validated_and_work_in_every_step(way):
    def build(app):
        visits = app.stream("visits", value=Visit)
        visits.filter(col.ms > 1).map(lambda visit: {"visit": visit}).to("slow")
        visits.map(lambda visit: {"page": visit.page, "durationMs": "7"}, value=Visit).to("converted")
        visits.batches(lambda batch: [list(batch)] * len(batch)).to("fields")
        pages = visits.group_by(col.page)
        pages.reduce(lambda one, other: max(one, other, key=lambda visit: visit.ms), "slowest").to("slowest")
        pages.aggregate("all", collect()).map(len).to("counts")
        return "slow", "converted", "fields", "slowest", "counts", "dead"

    script = [("visits", b'{"page":"/","durationMs":%d}' % ms, "k", 0) for ms in (1, 3, -1, 0)]
    found = drive(build, script, way, {"visits": 2}, dead_letters="dead")
    assert found["slow"] == [("k", {"visit": {"page": "/", "durationMs": 3}})]
    assert found["converted"] == [("k", {"page": "/", "durationMs": 7})] * 3
    assert found["fields"] == [("k", ["page", "ms"])] * 3
    assert last_values(found["slowest"]) == {"/": {"page": "/", "durationMs": 3}}
    assert last_values(found["counts"]) == {"/": 3}
    assert found["dead"] == [("k", {"page": "/", "durationMs": -1})]


class Purchase(pydantic.BaseModel):
    cents: int


@pytest.mark.parametrize("way", ["all at once", "restarts"])
def test_union_of_models_keeps_each_type(way):
    def build(app):
        events = app.stream("events", value=Visit | Purchase).repartition(3)
        events.map(lambda event: type(event).__name__).to("kinds")
        return ("kinds",)

    script = [("events", value, "k", 0) for value in (b'{"page":"/","durationMs":1}', b'{"cents":5}')]
    assert drive(build, script, way, {"events": 2})["kinds"] == [("k", "Visit"), ("k", "Purchase")]
