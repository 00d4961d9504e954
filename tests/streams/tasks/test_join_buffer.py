"""The store of a stream-stream join is restored exactly, and removes its expired records."""

from __future__ import annotations

from streamlog.streams.rows.formats import format_of
from streamlog.streams.tasks.join_buffer import LEFT, RIGHT, JoinBuffer

KEEP_MS = 10_000


def new_buffer():
    return JoinBuffer([format_of("str", "value", "nonce")] * 2, KEEP_MS, (KEEP_MS, KEEP_MS))


def values(buffer, side, key=b"k@#"):
    return [record.value for record in buffer.between(side, key, 0, 10**9)]


def test_changelog_records_are_restored_in_any_number_of_parts():
    changelog = [
        (b"k@#@7#0L", b"?second", 7),
        (b"k@#@5#0L", b"?first", 5),
        *((b"k@#@6#%dR" % number, b"=%d" % number, 6) for number in range(12)),
        (b"other@99000#0R", b"=much later", 99_000),
        (b"k@#@5#0L", b"=first", 5),
    ]
    for size in (1, 3, len(changelog)):
        buffer = new_buffer()
        buffer.limit_ms = 7
        for start in range(0, len(changelog), size):
            buffer.restore(*zip(*changelog[start : start + size], strict=True))
        assert len(buffer) == 15
        assert values(buffer, LEFT) == ["first", "second"]
        assert values(buffer, RIGHT) == [str(number) for number in range(12)]
        buffer.catch_up()
        assert [record.value for record in buffer.overdue()] == ["second"]


def test_expired_records_are_removed():
    buffer = new_buffer()
    for second in range(100):
        buffer.observe(second * 1000)
        buffer.add(LEFT, b"hot", second * 1000, "", False, ())
        buffer.add(RIGHT, b"%d" % second, second * 1000, "", False, ())
        buffer.write()
        buffer.commit()
    assert len(buffer) == sum(len(change.keys) for change in buffer.records(7))
    assert 2 * 11 <= len(buffer) <= 2 * 14
