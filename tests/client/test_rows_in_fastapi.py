"""FastAPI encodes a SQL result as a list of its rows."""

import msgspec
import pytest

import streamlog

fastapi = pytest.importorskip("fastapi")


@pytest.mark.parametrize("columns", ["a", "a, b", "b, a, keys"])
@pytest.mark.parametrize("count", [0, 1, 3])
def test_result_is_a_list_of_objects(columns, count):
    encode = fastapi.encoders.jsonable_encoder
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (a STRING, b DATE, keys INT) WITH (partitions=2)")
        for number in range(count):
            inserted = cluster.sql("INSERT INTO s VALUES ('ab', ?, ?)", f"2026-01-0{number + 1}", number)
            assert encode(inserted) == []
        rows = cluster.sql(f"SELECT {columns} FROM s ORDER BY keys")
    every = [{"a": "ab", "b": f"2026-01-0{number + 1}", "keys": number} for number in range(count)]
    expected = [{name: row[name] for name in columns.split(", ")} for row in every]
    assert encode(rows) == encode(list(rows)) == expected
    assert encode({"first": rows[:1]}) == {"first": expected[:1]}


def test_status_and_jobs_of_a_queue():
    encode = fastapi.encoders.jsonable_encoder
    mail = msgspec.defstruct("Mail", [("to", str)])
    with streamlog.open(":memory:") as cluster:
        mails = cluster.declare_topic("mails", value=mail, partitions=2)
        queue = cluster.share_group("mailers", [mails])
        cluster.topic("mails").write(b"\xff")
        queue.run(print, stop_at_end=True)
        queue.schedule(mails, mail("ann"), every="1h", id="digest")
        assert encode(queue.status())["failed"] == 1
        assert [job["value"] for job in encode(queue.failed())] == ["\\xff"]
        assert [(job["value"], job["every"]) for job in encode(queue.scheduled())] == [({"to": "ann"}, 3600)]
