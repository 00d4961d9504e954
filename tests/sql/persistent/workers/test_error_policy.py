"""The error policy of persistent and push queries, and the warnings that report it."""

from itertools import islice

import pytest

import streamlog
from streamlog.errors import SqlError, StreamProcessingError

SELECT = "SELECT id, PARSED(text) AS n FROM lines"
TOO_LARGE = "SELECT id, CONCAT(text, text, text) AS text FROM lines"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.sql.function(lambda text: int(text), name="parsed", returns="INT")
        cluster.sql("CREATE STREAM lines (id INT, text STRING)")
        cluster.sql("INSERT INTO lines VALUES (1, '10'), (2, 'twenty'), (3, '30')")
        yield cluster


def ids(rows):
    return [row.id for row in rows]


def letters(cluster, topic):
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([(topic, 0)])
        consumer.seek_to_beginning()
        return list(consumer)


def write_large(cluster):
    cluster.sql("INSERT INTO lines VALUES (4, ?), (5, '50')", "4" * 400_000)


def test_record_that_sql_cannot_process_becomes_a_dead_letter_by_default(cluster):
    cluster.sql(f"CREATE STREAM tripled AS {TOO_LARGE}")
    assert cluster.sql("SELECT id FROM tripled").warnings == ()
    assert "tripled-dead-letters" not in cluster.topics
    write_large(cluster)
    rows = cluster.sql("SELECT id FROM tripled")
    assert ids(rows) == [1, 2, 3, 5]
    (warning,) = rows.warnings
    assert (warning.count, warning.topic, warning.partition, warning.offset) == (1, "lines", 0, 3)
    assert "tripled-dead-letters" in warning.message and "max.message.bytes" in warning.message
    (letter,) = letters(cluster, "tripled-dead-letters")
    assert letter.value == cluster.topic("lines")[0].read(3)[0].value
    assert dict(letter.headers)["__streams.errors.offset"] == b"3"


def test_on_error_raise_stops_for_errors_of_sql(cluster):
    write_large(cluster)
    cluster.sql(f"CREATE STREAM tripled WITH (on_error='raise') AS {TOO_LARGE}")
    with pytest.raises(StreamProcessingError, match="record 3 of lines-0"):
        cluster.sql("SELECT id FROM tripled")


def test_failing_function_stops_the_query_until_it_is_resumed_with_a_policy(cluster):
    cluster.sql(f"CREATE STREAM numbers AS {SELECT}")
    with pytest.raises(StreamProcessingError, match=r"run RESUME numbers WITH \(on_error='skip'\)"):
        cluster.sql("SELECT * FROM numbers")
    cluster.sql("RESUME numbers WITH (on_error='skip')")
    assert ids(cluster.sql("SELECT * FROM numbers")) == [1, 3]
    (query,) = cluster.sql("SHOW QUERIES EXTENDED")
    assert (query.state, query.skipped, query.dead_letters, query.error) == ("running", 1, None, None)


@pytest.mark.parametrize(
    "statement",
    [
        f"CREATE STREAM numbers WITH (dead_letters='dead') AS {SELECT}",
        f"CREATE STREAM numbers (id INT, n INT); INSERT INTO numbers WITH (dead_letters='dead') {SELECT}",
        "CREATE TABLE numbers WITH (dead_letters='dead') AS SELECT id, SUM(PARSED(text)) FROM lines GROUP BY id",
        "CREATE STREAM numbers WITH (dead_letters='dead') AS SELECT id FROM lines WHERE PARSED(text) > 0",
    ],
)
def test_dead_letters_receive_the_errors_of_functions(cluster, statement):
    cluster.sql(statement)
    assert ids(cluster.sql("SELECT id FROM numbers ORDER BY id")) == [1, 3]
    (letter,) = letters(cluster, "dead")
    assert dict(letter.headers)["__streams.errors.exception"] == b"ValueError"


def test_counts_survive_a_restart_and_end_with_the_query(tmp_path):
    for count in (1, 2):
        with streamlog.open(tmp_path, sync="off") as cluster:
            cluster.sql.function(lambda text: int(text), name="parsed", returns="INT")
            cluster.sql("CREATE STREAM IF NOT EXISTS lines (id INT, text STRING)")
            cluster.sql(f"CREATE STREAM IF NOT EXISTS numbers WITH (on_error='skip') AS {SELECT}")
            cluster.sql("INSERT INTO lines VALUES (1, 'one')")
            assert [(one.count, one.offset) for one in cluster.sql("SELECT * FROM numbers").warnings] == [
                (count, 0)
            ]
    with streamlog.open(tmp_path, sync="off") as cluster:
        assert cluster.sql("SHOW QUERIES EXTENDED")[0].skipped == 2
        cluster.sql("DROP STREAM numbers DELETE TOPIC; CREATE STREAM numbers AS SELECT id FROM lines")
        assert cluster.sql("SELECT * FROM numbers").warnings == ()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("on_error='ignore'", "expected 'raise' or 'skip'"),
        ("on_error='raise', dead_letters='dead'", "has no effect"),
        ("dead_letters='no spaces'", "expected a topic name"),
        ("dead_letters=5", "expected a topic name"),
        ("dead_letters='lines'", "reads or writes"),
        ("dead_letters='numbers'", "reads or writes"),
        ("on_error='skip', on_error='raise'", "twice"),
    ],
)
def test_invalid_policy_is_rejected(cluster, options, message):
    with pytest.raises(SqlError, match=message):
        cluster.sql(f"CREATE STREAM numbers WITH ({options}) AS {SELECT}")
    assert "numbers" not in cluster.topics


@pytest.mark.parametrize("is_push", [False, True])
@pytest.mark.parametrize(
    "select",
    ["id, CAST(text AS INT) AS n FROM lines", "id, SUM(CAST(text AS INT)) AS n FROM lines GROUP BY id"],
)
def test_values_that_become_null_are_counted(cluster, select, is_push):
    cluster.sql(
        "CREATE OR REPLACE STREAM lines (id INT, text STRING) WITH (kafka_topic='lines', value_format='JSON')"
    )
    cluster.topic("lines")[0].delete_records(1)
    cluster.sql("INSERT INTO lines VALUES (4, 'forty')")
    if is_push:
        rows = cluster.sql(f"SELECT {select} EMIT CHANGES")
        assert sorted(ids(islice(rows, 3))) == [2, 3, 4]
    else:
        cluster.sql(f"CREATE {'TABLE' if 'SUM' in select else 'STREAM'} numbers AS SELECT {select}")
        rows = cluster.sql("SELECT * FROM numbers")
    (warning,) = rows.warnings
    assert warning.count == 2 and "'twenty'" in warning.message
    assert (warning.topic, warning.offset) == ("lines", 1)


def test_push_query_fails_if_its_offsets_would_differ_from_the_topic(cluster):
    query = "SELECT MIN(rowoffset) AS first FROM lines EMIT CHANGES LIMIT 1"
    assert list(cluster.sql(query)) == [(0,)]
    cluster.topic("lines")[0].delete_records(1)
    with pytest.raises(SqlError, match="cannot use rowoffset"):
        list(cluster.sql(query))


def test_push_query_skips_records_without_an_event_time_only_as_ksqldb(cluster):
    cluster.sql(
        "CREATE STREAM timed (id INT, at BIGINT) WITH (kafka_topic='timed', timestamp='at', value_format='JSON')"
    )
    with cluster.producer() as producer:
        producer.send_many("timed", [(None, b'{"id": 1}'), (None, b'{"id": 2, "at": 5}')])
    rows = cluster.sql("SELECT id, COUNT(*) FROM timed WINDOW TUMBLING (SIZE 1 DAY) GROUP BY id EMIT CHANGES")
    assert ids(islice(rows, 1)) == [2]
    assert [(warning.count, warning.topic, warning.offset) for warning in rows.warnings] == [(1, "timed", 0)]
    cluster.sql("CREATE OR REPLACE STREAM timed (id INT, at BIGINT) WITH (timestamp='at')")
    with pytest.raises(StreamProcessingError, match="record 0 of timed-0"):
        list(cluster.sql("SELECT COUNT(*) FROM timed WINDOW TUMBLING (SIZE 1 DAY) EMIT CHANGES LIMIT 1"))
