"""`write` checks a value's size before it decodes it."""

from dataclasses import dataclass

import pytest

import streamlog
from streamlog.errors import RecordTooLargeError


@pytest.mark.parametrize("remedy", [{"max_message_bytes": 3_000_000}, {"compression_type": "gzip"}])
def test_oversized_value_is_not_decoded(remedy):
    created = []

    @dataclass
    class Page:
        text: str

        def __post_init__(self):
            created.append(self)

    with streamlog.open(":memory:") as cluster:
        pages, page = cluster.declare_topic("pages", value=Page, partitions=2), Page("x" * 2_000_000)
        created.clear()
        with pytest.raises(RecordTooLargeError, match="alter_config"):
            pages.write(page)
        assert not created
        pages.alter_config(**remedy)
        pages.write(page)
        assert [record.value for record in pages.read()] == [page]
