"""The output of many chunks and tasks is sent in few calls, in order."""

from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.tasks.output_buffer import SEND_RECORDS, combined

HEADERS = (("h", b"1"),)


def test_records_are_combined_by_topic():
    sends = [
        OutputRecords("a", [b"k"], [b"1"], [5]),
        OutputRecords("b", [None], [b"2"], 6),
        OutputRecords("a", [None, b"l"], [b"3", None], 7, headers=[HEADERS, ()]),
    ]
    assert list(combined(sends)) == [
        OutputRecords("a", [b"k", None, b"l"], [b"1", b"3", None], [5, 7, 7], None, [(), HEADERS, ()]),
        sends[1],
    ]
    assert sends[0].values == [b"1"]


def test_records_for_a_chosen_partition_keep_their_position():
    sends = [
        OutputRecords("a", [b"k"], [b"%d" % at], 1, partition) for at, partition in enumerate((None, 0, None))
    ]
    assert list(combined(sends)) == sends


def test_large_outputs_are_sent_in_parts():
    count = SEND_RECORDS // 2
    sends = [OutputRecords("a", [None] * count, [b"%d" % number] * count, 1) for number in range(5)]
    assert [send.values[::count] for send in combined(sends)] == [[b"0", b"1"], [b"2", b"3"], [b"4"]]
