"""A result gets a tombstone when a row leaves it, and none for a row that it never had."""

from dataclasses import dataclass

import pytest

from streamlog.testing import read_records
from tests.sql.typed_records import memory_cluster
from tests.streams.scenes import latest

SUMS = "SELECT key, SUM(n) AS n FROM points {} GROUP BY key HAVING SUM(n) > 5"
PLAIN = SUMS.format("")
STANDARD = "WITH (semantics='standard')"
TUMBLING = "WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS)"
FORMS = {
    "plain": f"AS {PLAIN}",
    "converted_keys": f"WITH (key_format='JSON') AS {PLAIN}",
    "declared_target": f"WITH (kafka_topic='typed') AS {PLAIN}",
    "tumbling": f"AS {SUMS.format(TUMBLING)}",
    "session": f"AS {SUMS.format('WINDOW SESSION (1 SECOND)')}",
    "nested": f"{STANDARD} AS {PLAIN}",
    "nested_windows": f"{STANDARD} AS {SUMS.format(TUMBLING)}",
    "declared_table": "AS SELECT * FROM scores WHERE n > 5",
    "grouped_table": "AS SELECT k, MAX(n) AS n FROM defined GROUP BY k HAVING MAX(n) > 5",
    "filtered_table": f"{STANDARD} AS SELECT * FROM defined WHERE n > 5",
}


@dataclass
class Score:
    n: int


class Game:
    """One player's score, as a table and as a stream of its differences."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.sql = cluster.sql
        self.points = cluster.declare_topic("points", key=str, value=Score, partitions=2, retention_ms=-1)
        self.scores = cluster.declare_topic("scores", key=str, value=Score, table=True, partitions=2)
        cluster.declare_topic("typed", key=str, value=Score, table=True, partitions=2)
        self.sql("CREATE TABLE defined (k STRING PRIMARY KEY, n INT) WITH (kafka_topic='scores')")
        self.score = 0

    def reach(self, *scores, at_ms=0):
        for score in scores:
            self.points.write(Score(score - self.score), key="ann", timestamp=1_700_000_000_000 + at_ms)
            self.scores.write(Score(score), key="ann")
            self.score = score
            self.sql("SELECT * FROM alerts")

    def written(self, topic="alerts"):
        """Return + for each row and - for each tombstone."""
        return "".join("-" if record.value is None else "+" for record in read_records(self.cluster, topic))


@pytest.fixture
def game():
    with memory_cluster() as cluster:
        yield Game(cluster)


@pytest.mark.parametrize("form", FORMS)
def test_only_a_row_of_the_result_is_deleted(game, form):
    game.sql(f"CREATE TABLE alerts {FORMS[form]}")
    game.reach(1, 2, 7)
    game.sql("PAUSE alerts; RESUME alerts")
    game.reach(3, 4, 8)
    game.sql("REBUILD alerts")
    game.reach(1, 2)
    assert game.written("typed" if form == "declared_target" else "alerts") == "+-+-"
    assert [row.n for row in game.sql("SELECT * FROM alerts EMIT CHANGES LIMIT 1")] == [7]


def test_final_results_have_no_tombstones(game):
    game.sql(f"CREATE TABLE alerts {FORMS['tumbling']} EMIT FINAL")
    for second, score in enumerate((1, 9, 10, 11)):
        game.reach(score, at_ms=second * 1000)
    assert game.written() == "+"


def test_growing_session_is_deleted_only_if_it_was_written(game):
    game.sql(f"CREATE TABLE alerts {FORMS['session']}")
    for at_ms, score in enumerate((1, 2, 7, 8)):
        game.reach(score, at_ms=at_ms)
    assert sorted(game.written()) == ["+", "+", "-"]


@pytest.mark.parametrize("form", ["plain", "tumbling"])
@pytest.mark.parametrize(
    "edit",
    [
        "CREATE OR REPLACE TABLE alerts",
        "CREATE OR REPLACE TABLE alerts WITH (on_change='accept')",
        "DROP TABLE alerts; CREATE TABLE alerts WITH (on_change='accept')",
    ],
)
@pytest.mark.parametrize("scores", [(8, 9), (60, 8, 9)])
def test_row_of_an_earlier_query_is_deleted_once(game, form, edit, scores):
    game.sql(f"CREATE TABLE alerts {FORMS[form]}")
    game.reach(7)
    game.sql(f"{edit} {FORMS[form]}0; PAUSE alerts; RESUME alerts")
    game.reach(*scores)
    assert game.written().endswith("+-")


def test_row_is_deleted_after_its_state_was_lost(game):
    game.sql(f"CREATE TABLE alerts AS {PLAIN}")
    game.reach(7)
    game.sql("PAUSE alerts")
    game.cluster.delete_topic("alerts-groups-changelog")
    game.sql("ACCEPT alerts; RESUME alerts")
    game.reach(8)
    assert game.written() == "+-"


def test_row_is_deleted_if_a_function_changes_its_result(game):
    limit = 5

    @game.sql.function
    def is_high_score(n: int) -> bool:
        return n > limit

    game.sql("CREATE TABLE alerts AS " + PLAIN.replace("SUM(n) > 5", "is_high_score(SUM(n))"))
    game.reach(7)
    limit = 50
    game.reach(8)
    assert not latest(game.cluster, "alerts")
