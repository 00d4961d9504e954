"""File imports of earlier releases keep their positions and the meaning of their rows."""

from contextlib import nullcontext
from datetime import date
from pathlib import Path

import pytest

from streamlog.errors import ConnectorError
from tests.promises.archives import archives, extract, open_after
from tests.promises.exports import FILES, add_stock, copy


@pytest.fixture(params=archives("exports"), ids=lambda path: path.parent.name)
def cluster(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("topic", "added", "value"),
    [
        ("wide", "à\r\n", "à\r"),
        ("marked", "à\r\n", "à\r"),
        ("western", "Malmö,2\n", '{"city":"Malmö","n":"2"}'),
    ],
)
def test_file_continues_at_its_position(cluster, topic, added, value):
    name, encoding, text, options = FILES[topic]
    before = len(list(cluster.topic(topic).read()))
    Path(name).write_bytes((text + added).encode(encoding))
    needs_encoding = not encoding.startswith("utf-8")
    with pytest.raises(ConnectorError, match=f"--encoding {encoding}") if needs_encoding else nullcontext():
        copy(cluster, topic, name, **options)
    copy(cluster, topic, name, encoding=encoding, **options)
    assert [record.value.decode() for record in cluster.topic(topic).read()][before:] == [value]


def test_date_order_applies_to_the_rows_that_lacked_one(cluster):
    Path("dates.csv").write_bytes((FILES["dates"][2] + "03/02/2026,2\n").encode())
    with pytest.raises(ConnectorError, match="--date-order"):
        copy(cluster, "dates", "dates.csv", format="csv")
    copy(cluster, "dates", "dates.csv", format="csv", date_order="dmy")
    [row] = cluster.sql("SELECT COUNT(*) AS n, MIN(day) AS first FROM dates")
    assert tuple(row) == (31, date(2026, 2, 1))


def test_appended_keys_do_not_become_a_table(cluster):
    add_stock(cluster, 3)
    assert cluster.sql("SELECT SUM(units) AS units FROM stock")[0].units == 6
