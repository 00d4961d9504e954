"""The store of a stream-stream join is restored exactly, and removes its expired records."""

from itertools import repeat

from streamlog.client.serde import Serde
from streamlog.streams.rows.formats import format_of
from streamlog.streams.tasks.deadlines import FOREVER
from streamlog.streams.tasks.disk import DiskRegion
from streamlog.streams.tasks.join_buffer import LEFT, RIGHT, JoinBuffer, UnmatchedRecord
from streamlog.streams.tasks.store import joined_changes

KEEP_MS = 10_000
KEY = b"k@#"


def new_buffer():
    return JoinBuffer([format_of("str", "value", "nonce")] * 2, KEEP_MS, (KEEP_MS, KEEP_MS))


def values(buffer, side, key=KEY):
    buffer.begin()
    return buffer.values(buffer.sides[side].get(key, []), repeat(side))


def overdue(buffer):
    buffer.begin()
    return [buffer.values([record], [one.side])[0] for record, one in buffer.overdue()]


def add(buffer, side, key, timestamp, value="", expires_ms=None, is_unmatched=False):
    """Process a batch of one record, and return its changelog records."""
    buffer.observe(timestamp)
    buffer.begin()
    (record,) = buffer.numbered([timestamp], [value])
    buffer.sides[side].setdefault(key, []).append(record)
    if is_unmatched:
        buffer.await_match(record, UnmatchedRecord(side, key, ()))
    buffer.keep(side, [key], [record], [timestamp + KEEP_MS if expires_ms is None else expires_ms])
    return finish(buffer)


def finish(buffer):
    buffer.end()
    changes = joined_changes(buffer.changes())
    buffer.commit()
    return list(zip(*changes[:3], strict=True))


def restored(changelog, size=1000, limit_ms=None):
    buffer = new_buffer()
    buffer.limit_ms = limit_ms or buffer.limit_ms
    for start in range(0, len(changelog), size):
        buffer.restore(*zip(*changelog[start : start + size], strict=True))
    return buffer


def checkpoint(buffer):
    return list(zip(*joined_changes(buffer.records(7))[:3], strict=True))


def compacted(changelog):
    last = {key: index for index, (key, _, _) in enumerate(changelog)}
    return [one for index, one in enumerate(changelog) if last[one[0]] == index and one[1] is not None]


def test_expired_records_are_removed_from_memory_and_from_the_changelog():
    buffer = new_buffer()
    changelog = add(buffer, RIGHT, KEY, 0, "kept", FOREVER)
    for second in range(100):
        changelog += add(buffer, LEFT, b"hot", second * 1000) + add(
            buffer, RIGHT, b"%d" % second, second * 1000
        )
    for one in (buffer, restored(changelog, 3), restored(compacted(changelog)), restored(checkpoint(buffer))):
        assert len(one) == 2 * 11 + 1
        assert len(one.sides[RIGHT]) == 12
        assert values(one, RIGHT) == ["kept"]
    assert len(compacted(changelog)) == 2 * 11 + 1


def test_batch_is_written_as_few_records_and_rows_without_a_deadline_do_not_keep_others():
    buffer, count = new_buffer(), 2_500
    records = buffer.numbered([5] * count, ["value"] * count)
    buffer.sides[LEFT][KEY] = list(records)
    buffer.keep(LEFT, [KEY] * count, records, [FOREVER if number % 100 else 10 for number in range(count)])
    assert len(finish(buffer)) == 4
    add(buffer, RIGHT, KEY, 11)
    assert len(values(buffer, LEFT)) == count - count // 100


def test_values_of_a_custom_serde_are_converted_only_by_a_restart():
    formats = [format_of(Serde(lambda value: value.upper().encode(), bytes.decode), "value", "nonce")] * 2
    buffer, restarted = (JoinBuffer(formats, KEEP_MS, (KEEP_MS, KEEP_MS)) for _ in range(2))
    changelog = add(buffer, LEFT, KEY, 5, "new")
    restarted.restore(*zip(*changelog, strict=True))
    assert (values(buffer, LEFT), values(restarted, LEFT)) == (["new"], ["NEW"])


def test_values_that_never_expire_can_be_on_disk(cluster):
    formats = [format_of("str", "value", "nonce")] * 2
    buffer, again = (
        JoinBuffer(formats, FOREVER, (0, 0), DiskRegion(cluster.state_store(name))) for name in "ab"
    )
    add(buffer, LEFT, KEY, 1, "", FOREVER)
    add(buffer, LEFT, KEY, 2, "second", FOREVER)
    again.restore(*zip(*checkpoint(buffer), strict=True))
    for one in (buffer, again):
        assert [record.value for record in one.sides[LEFT][KEY]] == [None, None]
        assert values(one, LEFT) == ["", "second"]
