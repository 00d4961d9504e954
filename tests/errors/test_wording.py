"""Tests for the helpers that format messages."""

from streamlog.errors.wording import plural


def test_plural_uses_the_singular_only_for_one() -> None:
    counted = ((0, "record"), (1, "line"), (2000, "line"), (1, "batch"), (2, "batch"))
    expected = ["0 records", "1 line", "2,000 lines", "1 batch", "2 batches"]
    assert [plural(count, noun) for count, noun in counted] == expected
