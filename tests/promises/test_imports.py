"""An import copies only what has changed since an earlier release ran it, and its sink and queries follow."""

from collections import Counter
from decimal import Decimal
from pathlib import Path

import pytest

from streamlog.errors import ConnectorError
from tests.promises.archives import WITHOUT_DESCRIPTIONS, archives, execute, extract, open_after
from tests.promises.imports import PLAIN_TABLES, run_import, run_plain_import


@pytest.mark.parametrize("archive", archives("imports"), ids=lambda path: path.parent.name)
def test_import_with_its_sink_and_queries_resumes(archive, tmp_path, monkeypatch):
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    # A sink that starts from scratch would overwrite this.
    execute("report.db", "UPDATE products SET shelf = 'edited' WHERE id = 1")
    execute("shop.db", "UPDATE products SET shelf = 'b', sold = 1 WHERE id = 2")
    execute("shop.db", "DELETE FROM products WHERE id = 3")
    execute("shop.db", "INSERT INTO products VALUES (6, 'a', 6.5, 0)")
    for hours in (1, 2):  # The second start reads what the first has stored.
        with open_after(hours, sync="off") as cluster:
            run_import(cluster)
            keys = Counter(
                record.key for partition in cluster.topic("products") for record in partition.read()
            )
            versions = dict(map(tuple, cluster.sql("SELECT * FROM versions")))
            worth = dict(map(tuple, cluster.sql("SELECT * FROM worth")))
        assert keys == {b'{"id":%d}' % number: count for number, count in enumerate([1, 3, 2, 1, 2, 1], 1)}
        assert versions == dict.fromkeys("ab", 4 if archive.parent.name in WITHOUT_DESCRIPTIONS else 2)
        assert worth == {"a": Decimal("7.75"), "b": Decimal("6.50")}
        assert execute("report.db", "SELECT id, shelf, price, sold FROM products ORDER BY id") == [
            (1, "edited", 1.25, 1),
            (2, "b", 2.5, 1),
            (4, "b", 4, 0),
            (6, "a", 6.5, 0),
        ]


def test_imports_without_options_keep_their_keys(tmp_path, monkeypatch):
    extract(Path(__file__).parent / "6771d1de" / "plain-imports.zip", tmp_path)
    monkeypatch.chdir(tmp_path)
    for table in PLAIN_TABLES:
        execute("shop.db", f"INSERT INTO {table} VALUES (3, 30)")
        execute("shop.db", f"DELETE FROM {table} WHERE n = 10")
    with open_after(1, sync="off") as cluster:
        with pytest.raises(ConnectorError, match="add --poll id "):
            run_plain_import(cluster, "numbered")
        for table, options, count, keys, rows in (
            ("numbered", {"poll": "id", "settle_ms": 0}, 1, {b"1", b"2", b"3"}, [10, 20, 30]),
            ("named", {}, 2, {b"1", b"2", b"3"}, [20, 30]),
            ("keyless", {}, 1, {None}, [10, 20, 30]),
        ):
            assert [run_plain_import(cluster, table, **options) for _ in range(2)] == [count, 0]
            assert {record.key for record in cluster.topic(table).read()} == keys
            assert sorted(row.n for row in cluster.sql(f"SELECT n FROM {table}")) == rows
