"""The dates in the paths of exports."""

import pytest

from streamlog.files.dated_names import DatedName


@pytest.mark.parametrize(
    ("path", "dates"),
    [
        ("shop-12-2026-01-05.csv", ("20260105",)),
        ("v1-2-2026-01-05.csv", ("20260105",)),
        ("2026-01-05T09:30:00.csv", ("20260105093000",)),
        ("31.01.2026_09.csv", ()),
        ("order-202601.csv", ()),
        ("part-aaaaaaaa-2012-11ab-8000-aaaaaaaaaaaa.parquet", ()),
    ],
)
def test_only_dates_that_begin_with_the_year_count(path, dates):
    assert DatedName.of(path).dates == dates
