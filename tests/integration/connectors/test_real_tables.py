"""The SQL sink with the column types, triggers and settings that only PostgreSQL or MariaDB has."""

import json
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import date, datetime, timedelta

import pytest

from streamlog import Record, connectors
from streamlog.errors import ConnectorError
from tests.connectors.conftest import cluster
from tests.connectors.databases.helpers import (
    add_trigger,
    csv_row,
    dead_letters,
    export,
    rejected,
    run,
    send,
    send_in_order,
    send_records,
)
from tests.integration.connectors.sql_servers import only_mariadb, only_postgresql, postgresql, url

__all__ = ["cluster", "postgresql", "url"]


def definition(url: str) -> str:
    """Return the table's definition, without the counter and what MySQL omits until a column is modified."""
    return re.sub(r" AUTO_INCREMENT=\d+| CHARACTER SET utf8mb4", "", run(url, "SHOW CREATE TABLE t")[0][1])


@contextmanager
def global_setting(url: str, name: str, value: object) -> Iterator[None]:
    [(previous,)] = run(url, f"SELECT @@global.{name}")
    run(url, f"SET GLOBAL {name} = {value!r}")
    try:
        yield
    finally:
        run(url, f"SET GLOBAL {name} = {previous!r}")


def test_created_date_column_becomes_text(cluster, url: str) -> None:
    send_records(cluster, "t", csv_row({"due": "date"}, due="2026-03-25"), csv_row({}, due="unknown"))
    export(cluster, url, "t", max_poll_records=1)
    assert run(url, "SELECT due FROM t ORDER BY _offset") == [("2026-03-25",), ("unknown",)]


def test_column_that_cannot_be_widened_rejects_one_record(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE p (id INT PRIMARY KEY)",
        "INSERT INTO p VALUES (1)",
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, b INT, FOREIGN KEY (a) REFERENCES p (id))",
        "CREATE VIEW v AS SELECT a FROM t",  # the obstacle on PostgreSQL
    )
    send(cluster, "t", (b"1", {"a": 2**40}), (b"2", {"a": 1, "b": 2**40}))
    assert rejected(cluster, url, auto_evolve=True) == [b"1"]
    assert (
        b"could not be widened"
        in dict(dead_letters(cluster)[0].headers)["__connect.errors.exception.message"]
    )
    assert run(url, "SELECT * FROM t") == [(2, 1, 2**40)]


def test_key_is_rounded_for_tombstones_as_it_is_for_inserts(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id TIMESTAMP(0) PRIMARY KEY, n INT)")
    keys = [b"2026-01-01T00:00:01.7", b"2026-01-01T00:00:05.2", b"2026-01-01T00:00:09.7"]
    send(cluster, "t", *((key, {"n": n}) for n, key in enumerate(keys)), (keys[0], None), (keys[1], None))
    export(cluster, url, "t", max_poll_records=3)
    assert run(url, "SELECT n FROM t") == [(2,)]


def test_tombstone_matches_a_single_precision_key(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id FLOAT(24) PRIMARY KEY, n INT)")
    send(cluster, "t", (b"0.1", {"n": 1}), (b"0.2", {"n": 2}), (b"0.1", None), (None, {"id": 1e39}))
    assert rejected(cluster, url, max_poll_records=2) == [None]
    assert run(url, "SELECT n FROM t") == [(2,)]


@pytest.mark.parametrize("count", [1, 60])  # the second is a bulk load
def test_trailing_spaces_are_not_cut_from_a_varchar(cluster, url: str, count: int) -> None:
    run(url, "CREATE TABLE t (v VARCHAR(3), c CHAR(3))")
    send(cluster, "t", *[(None, {"v": "ab ", "c": "abc  "})] * count, (None, {"v": "xyz  ", "c": "abc"}))
    assert rejected(cluster, url) == [None]
    assert run(url, "SELECT v, c FROM t") == [("ab ", "abc")] * count


def test_delete_cascades_before_a_later_write(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES t (id) ON DELETE CASCADE)",
        "INSERT INTO t VALUES (1, NULL), (2, 1), (3, 2)",
    )
    send(cluster, "t", (b"1", None), (b"2", {"up": None}), (b"4", {"up": 1}))
    assert rejected(cluster, url) == [b"4"]
    assert run(url, "SELECT * FROM t") == [(2, None)]


# -- PostgreSQL ----------------------------------------------------------------------------------------------


@only_postgresql
@pytest.mark.parametrize(
    ("kind", "spellings"),
    [
        ("UUID", ["A0EEBC999C0B4EF8BB6D6BB9BD380A11", "{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}"]),
        ("INET", ["::1", "0:0::1/128"]),
        ("INTERVAL", ["1 day", "24 hours"]),
        ("CHAR(3)", ["a", "a "]),
    ],
)
def test_spellings_of_a_key_are_one_row(cluster, url: str, kind: str, spellings: list[str]) -> None:
    run(url, f"CREATE TABLE t (id {kind} PRIMARY KEY, n INT)")
    one, other = (spelling.encode() for spelling in spellings)
    send(cluster, "t", (one, {"id": spellings[1], "n": 1}), (b"invalid", {}), (one, None), (other, {"n": 2}))
    assert rejected(cluster, url) == [b"invalid"]
    assert run(url, "SELECT n FROM t") == [(2,)]


@only_postgresql
@pytest.mark.filterwarnings("ignore:Did not recognize type")
def test_tombstones_for_keys_of_any_type(cluster, url: str) -> None:
    kinds = {  # two valid keys, and invalid ones
        "inet": ["::1", "::2", 5, True],
        "cidr": ["10.0.0.0/8", "11.0.0.0/8", 5],
        "bit(3)": ["101", "100", "1", "1011"],
        "jsonb": [{"a": 1}, 5],
        "int[]": [[1], [1, 2], 5],
        "label": [5, "x"],
        "money": [5, "$6.00", 1.005],
        "known_color": ["red", "blue", 5],
        "pair": ["(1,2)", "(1,3)", 5],
    }
    run(
        url,
        *("CREATE DOMAIN label AS TEXT", "CREATE TYPE pair AS (a INT, b INT)"),
        *("CREATE TYPE color AS ENUM ('red', 'blue')", "CREATE DOMAIN known_color AS color"),
        *(f'CREATE TABLE "t {kind}" (id {kind} PRIMARY KEY, n INT)' for kind in kinds),
    )
    invalid = []
    for kind, ids in kinds.items():
        keys = [json.dumps({"__table": f"t {kind}", "id": id}).encode() for id in ids]
        send(
            cluster,
            "t",
            (keys[0], {"n": 0}),
            (keys[1], {"n": 1}),
            *((key, None) for key in (keys[0], *keys[2:])),
        )
        invalid += keys[2:]
    assert sorted(rejected(cluster, url)) == sorted(invalid)
    assert run(url, " UNION ALL ".join(f'SELECT n FROM "t {kind}"' for kind in kinds)) == [(1,)] * len(kinds)


@only_postgresql
@pytest.mark.parametrize("count", [2, 60])
@pytest.mark.parametrize("columns", ["id INT PRIMARY KEY", "id INT"])
def test_identity_column_is_inserted_but_never_changed(cluster, url: str, columns: str, count: int) -> None:
    run(url, f'CREATE TABLE t ({columns}, "n) VALUES (" INT GENERATED ALWAYS AS IDENTITY)')
    send(cluster, "t", *((None, {"id": n, "n) VALUES (": n + 100}) for n in range(count)))
    assert rejected(cluster, url) == []
    assert run(url, "SELECT * FROM t ORDER BY id") == [(n, n + 100) for n in range(count)]
    if "KEY" in columns:
        send(cluster, "t", (b"0", {"n) VALUES (": 100}), (b"1", {"n) VALUES (": 5}))
        assert rejected(cluster, url) == [b"1"]


@only_postgresql
def test_captured_change_of_an_identity_keeps_the_referencing_rows(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY)",
        "CREATE TABLE child (up INT REFERENCES t ON DELETE CASCADE)",
        "INSERT INTO t DEFAULT VALUES",
        "INSERT INTO child VALUES (1)",
    )
    headers = (("__op", b"d"), ("__schema", b"public"), ("__debezium.newkey", b'{"id":2}'))
    send_records(
        cluster, "t", Record(key=b"1", headers=headers), Record(key=b"2", value=b"{}", headers=headers[:2])
    )
    export(cluster, url, "t")
    assert run(url, "SELECT id, (SELECT count(*) FROM child) FROM t") == [(2, 1)]


@only_postgresql
def test_errors_of_one_row_are_dead_letters_and_errors_of_the_table_are_not(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, n INT, note TEXT UNIQUE, address INET)",
        "CREATE FUNCTION validate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN ASSERT NEW.id <> 1; "
        "IF NEW.id = 2 THEN RAISE 'no' USING ERRCODE = 'AB123'; END IF; "
        "IF NEW.id = 3 THEN RAISE insufficient_privilege; END IF; "
        "IF NEW.id = 9 THEN PERFORM FROM missing; END IF; RETURN NEW; END $$",
        "CREATE TRIGGER validate BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION validate()",
    )
    unindexable = "".join(str(7**power) for power in range(200))
    values = [{}, {}, {}, {}, {"note": unindexable}, {"address": 5}, {}]
    send(cluster, "t", *((b"%d" % id, value) for id, value in enumerate(values)))
    assert rejected(cluster, url) == [b"1", b"2", b"3", b"4", b"5"]
    send(cluster, "t", (b"9", {}))
    with pytest.raises(ConnectorError, match='"missing" does not exist'):
        rejected(cluster, url)
    assert run(url, "SELECT id FROM t ORDER BY id") == [(0,), (6,)]


@only_postgresql
@pytest.mark.parametrize("key", [b"3000000000", b'{"id":3000000000}'])
def test_key_column_is_widened_for_the_record_key(cluster, url: str, key: bytes) -> None:
    run(url, "CREATE TABLE t (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n INT)")
    send(cluster, "t", (key, {"n": 1}))
    export(cluster, url, "t", auto_evolve=True)
    assert run(url, "SELECT * FROM t") == [(3_000_000_000, 1)]


@only_postgresql
def test_row_level_security_rejects_single_rows(cluster, url: str) -> None:
    run(
        url,
        *(
            "DROP ROLE IF EXISTS limited",
            "CREATE ROLE limited LOGIN PASSWORD 'geheim'",
            "CREATE TABLE t (n INT)",
        ),
        *("GRANT ALL ON SCHEMA public TO limited", "GRANT ALL ON t TO limited"),
        *("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "CREATE POLICY positive ON t USING (n > 0)"),
    )
    send(cluster, "t", *((None, {"n": n}) for n in range(60)))  # enough for COPY, which the table forbids
    assert rejected(cluster, url.replace("tester", "limited")) == [None]
    assert run(url, "SELECT count(*) FROM t") == [(59,)]


@only_postgresql
@pytest.mark.parametrize("count", [1, 60])
def test_numbers_for_money_and_interval_in_any_batch(cluster, url: str, count: int) -> None:
    run(url, "CREATE TABLE t (m MONEY, i INTERVAL)")
    send(cluster, "t", (None, {"m": 1.005}), (None, {"m": "$1.005"}), *[(None, {"m": 12, "i": 5})] * count)
    assert rejected(cluster, url) == [None] * 2
    assert run(url, "SELECT CAST(m AS NUMERIC), i FROM t") == [(12, timedelta(seconds=5))] * count


@only_postgresql
def test_widening_keeps_collation_default_and_domain(cluster, url: str) -> None:
    run(
        url,
        "CREATE DOMAIN positive AS INT CHECK (VALUE > 0)",
        """CREATE TABLE t (id INT PRIMARY KEY, s VARCHAR(1) COLLATE "C" NOT NULL DEFAULT 'x', n positive)""",
    )
    send(cluster, "t", (b"1", {"s": "long"}), (b"2", {"n": 2**40}), (b"3", {}))
    assert rejected(cluster, url, auto_evolve=True) == [b"2"]
    assert run(url, "SELECT s, pg_collation_for(s) FROM t ORDER BY id") == [("long", '"C"'), ("x", '"C"')]


# -- MariaDB and MySQL ---------------------------------------------------------------------------------------


@only_mariadb
def test_defaults_and_now_are_in_the_time_zone_of_the_server(cluster, url: str) -> None:
    """The server is five hours ahead of UTC, and the connection of `run` is in UTC."""
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, at TIMESTAMP NULL, c DATETIME DEFAULT CURRENT_TIMESTAMP)")
    send(cluster, "t", (b"1", {"at": "2026-01-02T03:04:05Z"}))
    export(cluster, url, "t")
    [(at, hours)] = run(url, "SELECT at, ROUND(TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), c) / 60) FROM t")
    assert (at, hours) == (datetime(2026, 1, 2, 3, 4, 5), 5)
    with closing(connectors.query(url, "SELECT * FROM t WHERE c <= NOW()", settle_ms=0)(None)) as source:
        [record] = next(source)[0]
    assert json.loads(record.value)["at"] == "2026-01-02T03:04:05Z"


@only_mariadb
@pytest.mark.parametrize("zone", ["-03:30", "+05:00"])
def test_position_in_utc_resumes_in_any_time_zone(url: str, zone: str) -> None:
    values = ", ".join(f"({hour}, '2026-01-02 0{hour}:00:00')" for hour in (1, 2, 3))
    run(url, "CREATE TABLE t (id INT, at TIMESTAMP NULL)", f"INSERT INTO t VALUES {values}")
    query = connectors.query(url, "t", column="at", key="id", settle_ms=0)
    with (
        global_setting(url, "time_zone", zone),
        closing(query({"after": "2026-01-02 02:00:00+00:00"})) as source,
    ):
        records, position = next(source)
    assert ([record.key for record in records], position["after"]) == ([b"3"], "2026-01-02 03:00:00+00:00")


def polled(source) -> tuple[list[int], dict]:
    """Return the `id` of each row until a query source is idle, and its position."""
    ids = []
    while (batch := next(source))[0]:
        ids += [json.loads(record.value)["id"] for record in batch[0]]
    return ids, batch[1]


@only_mariadb
@pytest.mark.parametrize("zone", ["-03:00", "+05:00"])
@pytest.mark.parametrize(
    "select",
    [
        "SELECT id, CAST(at AS DATETIME) AS c FROM t",
        "SELECT id, DATE(at) AS c FROM t",
        "SELECT id, UNIX_TIMESTAMP(local) AS c FROM t",
        "SELECT id, local AS c, HOUR(at) FROM t",
        "v",
        "t",
    ],
)
def test_position_in_computed_rows_survives_a_change_of_the_offset(url: str, zone: str, select: str) -> None:
    """A position that is stored in UTC has no offset, like those of the releases that always used UTC."""

    def insert(*hours: int) -> None:
        values = ", ".join(
            f"({hour}, '2026-01-02 {hour}:00:00', '2026-01-02 {hour}:00:00')" for hour in hours
        )
        run(url, f"INSERT INTO t (id, at, local) VALUES {values}")

    run(
        url,
        "CREATE TABLE t (id INT, at TIMESTAMP NULL, local DATETIME, c DATETIME AS (at + INTERVAL 0 DAY))",
        "CREATE VIEW v AS SELECT id, GREATEST(at, '2020-01-01' + INTERVAL 0 SECOND) AS c FROM t",
    )
    insert(*range(10))
    query = connectors.query(url, select, column="c", settle_ms=0)
    with global_setting(url, "time_zone", "+00:00"), closing(query(None)) as source:
        ids, position = polled(source)
    assert (sorted(ids), position.keys()) == ([*range(10)], {"after", "seen 0"})
    for hours, server_zone in (([10, 11], zone), ([12], "+01:00")):
        insert(*hours)
        with global_setting(url, "time_zone", server_zone), closing(query(position)) as source:
            ids, position = polled(source)
        assert sorted(ids) == hours


@only_mariadb
def test_position_keeps_the_offset_at_which_it_was_stored(url: str, caplog) -> None:
    run(url, "CREATE TABLE t (id INT, at TIMESTAMP NULL)", "INSERT INTO t VALUES (1, '2026-01-02 01:00:00')")
    query = connectors.query(url, "SELECT id, CAST(at AS DATETIME) AS c FROM t", column="c", settle_ms=0)
    with closing(query(None)) as source:
        _, position = polled(source)
    run(url, "DELETE FROM t", "INSERT INTO t VALUES (2, '2026-01-02 01:30:00')")
    with global_setting(url, "time_zone", "+04:00"), closing(query(position)) as source:
        assert polled(source)[0] == [2]
    assert caplog.text.count("keeps the UTC offset of its position, +05:00") == 1


@only_mariadb
def test_position_that_is_the_same_at_any_offset_adopts_that_of_the_server(url: str, caplog) -> None:
    run(
        url,
        "CREATE TABLE t (id INT, c DATETIME)",
        "INSERT INTO t VALUES (1, '2020-01-02'), (2, UTC_TIMESTAMP() + INTERVAL 4 HOUR)",
    )
    query = connectors.query(url, "SELECT * FROM t WHERE c < NOW()", column="c", settle_ms=0)
    with closing(query({"after": "2020-01-02 00:00:00"})) as source:
        assert polled(source)[0] == [2]
    assert not caplog.text


@only_mariadb
def test_modify_changes_only_the_type(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id VARCHAR(5) PRIMARY KEY, a INT CHECK (a > 0), b INT INVISIBLE, "
        "c INT AUTO_INCREMENT UNIQUE, `d %:` INT UNSIGNED NOT NULL DEFAULT 3 COMMENT '5%, int', e DECIMAL(50, 0))",
    )
    before = definition(url)
    send(cluster, "t", (b"x", {**dict.fromkeys(["a", "b", "c", "d %:"], 2**40), "e": 0.5}))
    export(cluster, url, "t", auto_evolve=True)
    after = definition(url).replace(" bigint", " int").replace("(65,15)", "(50,0)")
    assert after.replace("(20)", "") == before.replace("(11)", "").replace("(10)", "")
    assert run(url, 'SELECT a, b, c, "d %:", e FROM t') == [(*[2**40] * 4, 0.5)]


@only_mariadb
def test_keys_with_the_same_indexed_prefix_do_not_share_a_row(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id TEXT, a INT, PRIMARY KEY (id(5)))")
    send(cluster, "t", (b"abcde1", {"a": 1}), (b"abcde2", {"a": 2}))
    assert rejected(cluster, url) == [b"abcde2"]
    assert run(url, "SELECT * FROM t") == [("abcde1", 1)]


@only_mariadb
def test_short_binary_key_is_padded_and_json_text_is_a_document(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id BINARY(2) PRIMARY KEY, j JSON)", "INSERT INTO t (id) VALUES ('a'), ('b')")
    send(cluster, "t", (b"YQ==", None), (b"Yg==", {"j": "[1]"}))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [(b"b\0", "[1]")]


@only_mariadb
def test_text_is_widened_when_its_bytes_do_not_fit(cluster, url: str) -> None:
    columns = "a TINYTEXT CHARSET utf8mb4 DEFAULT 'x', b TEXT, c TINYTEXT, KEY (b(5))"
    run(url, f"CREATE TABLE t (id INT PRIMARY KEY, {columns}) CHARSET latin1")
    row = {"a": "é" * 128, "b": "x" * 2**16, "c": "é" * 255}
    send(cluster, "t", (b"1", row))
    export(cluster, url, "t", auto_evolve=True)
    assert run(url, "SELECT a, b, c FROM t") == [tuple(row.values())]
    assert re.findall(r"\w*text", definition(url)) == ["longtext", "longtext", "tinytext"]


@only_mariadb
def test_year_bit_set_and_time_are_unchanged_or_rejected(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, y YEAR, b BIT(8), s SET('x', 'y', 'z'), c TIME)")
    bad = [{"y": 2024.6}, {"y": 24}, {"b": "5"}, {"b": 1.5}, {"s": 3}, {"s": "3"}, {"c": "1030"}, {"c": 1030}]
    send(
        cluster, "t", *((b"1", value) for value in bad), (b"2", {"y": 2024, "b": 5, "s": "x,z", "c": "10:30"})
    )
    assert rejected(cluster, url, auto_evolve=True) == [b"1"] * len(bad)
    assert run(url, "SELECT * FROM t") == [(2, 2024, b"\5", "x,z", timedelta(hours=10, minutes=30))]


@only_mariadb
@pytest.mark.parametrize("rest", ["NOT NULL DEFAULT ''", "UNIQUE", ", b VARCHAR(5), KEY (a, b)"])
def test_string_with_a_default_or_an_index_stays_a_varchar(cluster, url: str, rest: str) -> None:
    run(url, f"CREATE TABLE t (id INT PRIMARY KEY, a VARCHAR(5) {rest})")
    before = definition(url)
    send(cluster, "t", (b"1", {"a": "123456789"}))
    with pytest.raises(ConnectorError, match=r"ALTER TABLE t MODIFY `a` VARCHAR\(16\)"):
        export(cluster, url, "t")
    export(cluster, url, "t", auto_evolve=True)
    assert definition(url).replace("(16)", "(5)") == before
    assert run(url, "SELECT a FROM t") == [("123456789",)]


@only_mariadb
@pytest.mark.parametrize(("charset", "key", "value"), [("utf8mb3", "😀", {"a": 1}), ("latin1", "Ж", None)])
def test_key_outside_the_character_set_is_rejected(cluster, url: str, charset: str, key: str, value) -> None:
    run(url, f"CREATE TABLE t (id VARCHAR(20) PRIMARY KEY, a INT UNIQUE) CHARSET {charset}")
    send(cluster, "t", (key.encode(), value), (b"?", {"a": 2}))
    assert rejected(cluster, url) == [key.encode()]
    assert run(url, "SELECT * FROM t") == [("?", 2)]


@only_mariadb
def test_record_with_hundreds_of_strings(cluster, url: str) -> None:
    names = [f"field_{number}" for number in range(400)]
    send(cluster, "t", (b"1", dict.fromkeys(names, "short")), (b"2", dict.fromkeys(names, "x" * 39)))
    assert rejected(cluster, url) == [b"2"]  # InnoDB cannot store this row
    assert run(url, "SELECT * FROM t") == [("1", *["short"] * 400)]


@only_mariadb
def test_record_beyond_max_allowed_packet_is_rejected(cluster, url: str) -> None:
    sizes = [100_000, 300_000, 100_000, 100_000, 200_000]
    send(cluster, "t", *((b"%d" % id, {"s": "x" * size}) for id, size in enumerate(sizes)))
    with global_setting(url, "max_allowed_packet", 256 * 1024):
        assert rejected(cluster, url) == [b"1"]
    assert run(url, "SELECT count(*) FROM t") == [(4,)]


@only_mariadb
@pytest.mark.parametrize("signal", ["'45000'", "'45000' SET MYSQL_ERRNO = 30001"])
def test_signal_in_a_trigger_rejects_its_row(cluster, url: str, signal: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, day DATE)",
        f"CREATE TRIGGER validate BEFORE INSERT ON t FOR EACH ROW IF NEW.id = 1 THEN SIGNAL SQLSTATE {signal}; END IF",
    )
    send(cluster, "t", (b"1", {}), (b"2", {"day": "2026-01-02"}))
    assert rejected(cluster, url) == [b"1"]
    assert run(url, "SELECT * FROM t") == [(2, date(2026, 1, 2))]


@only_mariadb
@pytest.mark.parametrize("key", [None, "id"])
@pytest.mark.filterwarnings("ignore:Unknown schema content")
def test_period_columns_of_system_versioning_are_not_key_columns(cluster, url: str, key, caplog) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, s TIMESTAMP(6) GENERATED ALWAYS AS ROW START, "
        "e TIMESTAMP(6) GENERATED ALWAYS AS ROW END, PERIOD FOR SYSTEM_TIME (s, e)) WITH SYSTEM VERSIONING",
    )
    send(cluster, "t", (b"1", {"a": 1}), (b"2", {"a": 2}), (b"1", {"a": 3, "s": "2026-01-01"}), (b"2", None))
    export(cluster, url, "t", key=key, max_poll_records=2)
    assert run(url, "SELECT id, a FROM t") == [(1, 3)]
    assert not caplog.messages


@only_mariadb
def test_unsigned_column_becomes_signed_only_for_a_negative_number(cluster, url: str) -> None:
    columns = "a INT UNSIGNED, b BIGINT UNSIGNED, c DECIMAL(5, 2) UNSIGNED, d INT UNSIGNED, z INT ZEROFILL"
    run(url, f"CREATE TABLE t (id INT PRIMARY KEY, {columns})")
    send(cluster, "t", (b"1", {"a": -1, "b": -1, "c": -1, "d": 0.5}), (b"2", {"z": -1}))
    assert rejected(cluster, url, auto_evolve=True) == [b"2"]
    assert run(url, "SELECT * FROM t") == [(1, -1, -1, -1, 0.5, None)]
    assert re.findall(r'"(\w)" \S+ unsigned', definition(url)) == ["d", "z"]


@only_postgresql
def test_record_without_a_required_column_cannot_change_an_identity(cluster, url: str) -> None:
    identity = "INT GENERATED ALWAYS AS IDENTITY"
    run(url, f"CREATE TABLE t (id {identity} PRIMARY KEY, n {identity}, a INT NOT NULL)")
    run(url, "INSERT INTO t (a) VALUES (1), (2)")
    send(cluster, "t", (b"1", {"n": 1}), (b"2", {"n": 5}), (b"3", {}))
    assert rejected(cluster, url) == [b"2", b"3"]


@only_mariadb
def test_omitted_column_keeps_a_default_of_any_form(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, a BIT(1) DEFAULT b'1', b TEXT DEFAULT concat('x', id), "
        "c INT INVISIBLE DEFAULT 3, d TEXT COMPRESSED DEFAULT 'x', e INT INVISIBLE)",
        "INSERT INTO t (id, c, e) VALUES (1, 4, 5)",
    )
    send(cluster, "t", (b"1", {"id": 1}), (b"2", {"id": 2}))
    export(cluster, url, "t")
    rows = run(url, "SELECT a + 0, b, c, d, e FROM t ORDER BY id")
    assert rows == [(1, "x1", 4, "x", 5), (1, "x2", 3, "x", None)]


@only_postgresql
def test_table_with_a_rule_is_updated(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        "INSERT INTO t VALUES (7, 0)",
        "CREATE TABLE audit (id INT)",
        "CREATE RULE r AS ON UPDATE TO t DO ALSO INSERT INTO audit VALUES (new.id)",
    )
    send(cluster, "t", *((b"%d" % id, {"id": id, "n": 1}) for id in range(60)))  # enough for a bulk load
    export(cluster, url, "t")
    assert run(url, "SELECT sum(n), (SELECT id FROM audit) FROM t") == [(60, 7)]


def test_insert_trigger_changes_only_new_rows(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, status TEXT)")
    assign = "SET" if url.startswith("mysql") else ""
    add_trigger(url, "BEFORE INSERT", f"{assign} NEW.status = 'new'; {assign} NEW.id = abs(NEW.id)")
    if not assign:
        add_trigger(url, "BEFORE UPDATE", "IF NEW = OLD THEN RETURN NULL; END IF")
    send_in_order(cluster, *((key, {"status": "paid"}) for key in (b"1", b"1", b"1", b"-2", b"-2")))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t ORDER BY id") == [(1, "paid"), (2, "new")]


@only_postgresql
@pytest.mark.parametrize("count", [1, 60])  # the second is a bulk load
@pytest.mark.parametrize(
    ("kind", "valid", "stored", "invalid"),
    [
        ("numeric", "1.5", "1.5", "007"),
        ("numeric(9, 3)", 1.234, "1.234", "1.234"),
        ("name", "x" * 63, "x" * 63, "é" * 32),
        ("label", "ab", "ab", "x" * 64),
        ('"char"', "a", "a", "abc"),
        ('"char"[]', ["a"], "{a}", ["é"]),
        ("interval day", 2, "2 days", "48 hours"),
        ("interval year", "P2Y", "2 years", "18 months"),
        ("daterange", "empty", "empty", "[2026-01-01 10:00,)"),
        ("span", "[2026-01-01T10:00+02:00,infinity)", "[2026-01-01 08:00,infinity)", "[03/04/2026,)"),
        ("tstzrange", '["2026-01-01 10:00",)', "[2026-01-01 10:00Z,)", "[today,)"),
        ("tsmultirange", "{(,2026-01-01T10:00+02], [2027-01-01,)}", "{(,2026-01-01 08:00],[2027-01-01,)}", 5),
    ],
)
def test_value_is_stored_unchanged_or_rejected(
    cluster, url: str, kind, valid, stored, invalid, count, monkeypatch
) -> None:
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    run(url, "CREATE DOMAIN label AS name", "CREATE DOMAIN span AS tsrange", f"CREATE TABLE t (v {kind})")
    send_in_order(cluster, *[(None, {"v": valid})] * count, (None, {"v": invalid}))
    assert rejected(cluster, url) == [None]
    assert run(url, f"SELECT v = CAST('{stored}' AS {kind}) FROM t") == [(True,)] * count
