"""The number of partitions of a benchmark's topics."""

import pytest

from streamlog import Streams
from streamlog.errors import BenchmarkError, ConfigError, SqlError
from streamlog.testing import benchmark_pipeline

DECLARED_SQL = """
CREATE STREAM orders (k VARCHAR KEY, n INT) WITH (kafka_topic='input', value_format='json', partitions=4);
SELECT n FROM orders
"""


def measure(pipeline, **options):
    options = {"backlog": 40, "warmup": 10, "repeats": 1, "topic": "input", **options}
    return benchmark_pipeline(pipeline, lambda n: (f"k{n}", {"n": n}), **options)


def declaring(**partitions):
    def setup(cluster):
        for name, count in partitions.items():
            topic = cluster.declare_topic(
                name, key=str, value="json", table=name != "input", partitions=count
            )
            if name != "input":
                topic.write({"cents": 5}, key="k20")

    return setup


@pytest.fixture
def joined():
    return []


@pytest.fixture
def app(streamlog_cluster, joined):
    declaring(input=4, prices=4)(streamlog_cluster)
    app = Streams(streamlog_cluster, "shop")
    orders = app.stream("input", key="str", value="json")
    prices = app.table("prices", key="str", value="json")
    orders.join(prices, lambda order, price: joined.append(order["n"]) or order).to("out")
    return app


def test_default_gives_way_to_a_joined_table(app, joined):
    result = measure(app, setup=declaring(prices=4, unrelated=3))
    assert result.settings.partitions == 4 and "4 partitions" in str(result)
    assert joined == [20]
    with pytest.raises(ConfigError, match="equally many partitions"):
        measure(app, setup=declaring(prices=4), partitions=2)


def test_default_gives_way_to_the_input_that_setup_declares():
    partitions = set()
    result = measure(lambda record: partitions.add(record.partition), setup=declaring(input=4))
    assert result.settings.partitions == 4 and partitions == {0, 1, 2, 3}
    with pytest.raises(BenchmarkError, match="pass partitions=4"):
        measure(bool, setup=declaring(input=4), partitions=2)


def test_default_gives_way_to_the_input_that_sql_declares():
    assert measure(DECLARED_SQL).settings.partitions == 4
    with pytest.raises(SqlError, match="already exists with partitions=2"):
        measure(DECLARED_SQL, partitions=2)


def test_default_stays_where_it_is_accepted(app, tmp_path):
    """Otherwise a saved baseline could no longer be compared."""
    for result in measure(app), measure(bool, setup=declaring(prices=4)):
        assert result.settings.partitions == 2
        result.save(tmp_path / "result.json")


@pytest.mark.parametrize("partitions", [2, 3])
def test_topics_that_conflict_with_each_other_are_reported(app, partitions):
    with pytest.raises(ConfigError, match=f"'input' has {partitions} and 'prices' has 4"):
        measure(app, setup=declaring(input=partitions, prices=4))
