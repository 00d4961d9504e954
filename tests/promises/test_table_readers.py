"""The groups and queues that an earlier release has stored hold a table's changes from their next commit."""

import pytest

from streamlog.client.services.cluster_clients import admin_of
from streamlog.storage.format_file import overwrite_format
from tests.promises.archives import archives, extract, open_after
from tests.promises.table_readers import declare, start_table_readers


@pytest.mark.parametrize("name", ["behind", "current", "queue"])
@pytest.mark.parametrize("archive", archives("table-readers"), ids=lambda path: path.parent.name)
def test_hold_starts_at_the_next_commit(archive, name, tmp_path, monkeypatch):
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1, sync="off") as cluster:
        cluster.clean()
    with open_after(1, sync="off") as cluster:
        prices = declare(cluster)
        reader = (cluster.share_group if name == "queue" else cluster.consumer_group)(name, [prices])
        for expected in [3], [1, 2, 3]:
            for price in 1, 2, 3:
                prices.write(price, key="tea")
            admin_of(cluster).compact("prices")
            records = []
            reader.run(records.append, stop_at_end=True)
            assert [record.value for record in records if record.key == "tea"] == expected


def test_upgrade_from_format_5_keeps_the_holds(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    start_table_readers()
    overwrite_format("data", "0.5.0", 5)
    with open_after(1, sync="off") as cluster:
        assert [hold.keeps_versions for hold in admin_of(cluster).holds(["prices"])["prices"]] == [True] * 3
