"""Law 10 for imports: a column's type does not depend on how many later records lack the column."""

from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.client.reading import topic_types
from tests.laws.cells import cells
from tests.support.extras import HAS_ARROW

SELECTED_ON_KAFKA = []
HISTORIES = {  # The cells of the column in the files before those that lack it, and in one after them.
    "widened": ([["1", "2"], ["2.5", "3"]], None),
    "decided_later": ([["NULL", ""], ["2.5", "3"]], None),
    "text": ([["1", "2"], ["A7", "B8"]], None),
    "inherited_double": ([["1.5", "2"]], ["NULL", "4"]),
    "inherited_text": ([["A7", "B8"]], ["120", "35"]),
    "inherited_date_order": ([["13/01/2026", "14/01/2026"]], ["01/02/2026", "03/02/2026"]),
}
KEYS = {"one_partition_per_file": None, "spread": "id"}
READERS = {
    "sql": lambda cluster, topic: cluster.sql(f"SELECT id, x FROM {topic}"),
    "arrow": lambda cluster, topic: (
        (row["id"], row["x"]) for row in cluster.topic(topic).to_arrow().to_pylist()
    ),
}


def imported(cluster, topic, history, key, reader):
    """Import the files one by one, and return the rows with the types of their values."""
    before, after = history
    files = [*before, None, *([after] if after else [])]
    cluster.declare_topic(topic, partitions=2)
    Path(topic).mkdir()
    for day, column in enumerate(files):
        header, ends = ("id,y,x\n", [f",{cell}" for cell in column]) if column else ("id,y\n", [""] * 60)
        rows = [f"{100 * day + number},a{end}\n" for number, end in enumerate(ends)]
        Path(topic, f"{day}.csv").write_text("".join([header, *rows]))
        with connectors.Worker(cluster) as worker:
            worker.source(
                topic, connectors.files(topic, format="csv", complete=True, append=True, key=key), to=topic
            )
            worker.run(stop_at_end=True)
    return sorted(repr(tuple(row)) for row in reader(cluster, topic))


@pytest.mark.filterwarnings("ignore:the CSV columns")
@cells(
    history=HISTORIES,
    key=KEYS,
    reader=READERS,
    sample=12,
    where=lambda reader, **_: HAS_ARROW or reader != "arrow",
)
def test_type_is_found_beyond_the_newest_records(cluster, history, key, reader, monkeypatch, warned):
    expected = imported(cluster, "usual", history, key, reader)
    usual_warnings = warned.take()
    monkeypatch.setattr(topic_types, "SEARCHED_OFFSETS", (3,))
    assert imported(cluster, "limited", history, key, reader) == expected
    assert len(warned.take()) == len(usual_warnings)
