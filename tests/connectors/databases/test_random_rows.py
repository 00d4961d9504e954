"""Random inserts, key changes and tombstones give the rows of a model, in tables of many shapes."""

import json
import random
from collections.abc import Callable
from typing import NamedTuple
from uuid import UUID

import pytest

from tests.connectors.databases.helpers import dead_letters, dialect_of, export, run

IDS = 40
CASELESS = {
    "sqlite": "TEXT COLLATE NOCASE",
    "postgresql": "TEXT COLLATE caseless",
    "mysql": "VARCHAR(20) COLLATE utf8mb4_general_ci",
}
IDENTITY = {
    "sqlite": "INTEGER PRIMARY KEY AUTOINCREMENT",
    "postgresql": "INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
    "mysql": "INT AUTO_INCREMENT PRIMARY KEY",
}
UUIDS = {
    "sqlite": "UUID COLLATE NOCASE",
    "postgresql": "UUID",
    "mysql": "CHAR(36) COLLATE utf8mb4_general_ci",
}
COLLATION = "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
TRIGGERS = {
    "sqlite": [
        f"CREATE TRIGGER on_{event} BEFORE {event} ON t WHEN NEW.n < 0 BEGIN SELECT RAISE({how}, 'negative'); END"
        for event, how in (("INSERT", "ROLLBACK"), ("UPDATE", "ABORT"))
    ],
    "postgresql": [
        "CREATE FUNCTION validate() RETURNS trigger LANGUAGE plpgsql AS "
        "$$ BEGIN IF NEW.n < 0 THEN RAISE EXCEPTION 'negative'; END IF; RETURN NEW; END $$",
        "CREATE TRIGGER validate BEFORE INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION validate()",
    ],
    "mysql": [
        f"CREATE TRIGGER on_{event} BEFORE {event} ON t FOR EACH ROW IF NEW.n < 0 THEN SIGNAL SQLSTATE '45000'; END IF"
        for event in ("INSERT", "UPDATE")
    ],
}


def number(id: int, _: random.Random) -> dict:
    return {"id": id}


def word(id: int, generator: random.Random) -> dict:
    return {"id": generator.choice(["key", "KEY", "Key"]) + str(id)}


def uuid(id: int, generator: random.Random) -> dict:
    return {"id": generator.choice([str.upper, str.lower])(str(UUID(int=0xABC000 + id)))}


class Shape(NamedTuple):
    columns: str | None
    """The table's definition, or None if the sink creates it."""
    key_of: Callable[[int, random.Random], dict] = number
    """Returns one of the spellings of a row's key."""
    options: dict = {}


SHAPES = {
    "created": Shape(None, options={"key": "id"}),
    "identity": Shape("id {identity}, n INT"),
    "uuid": Shape("id {uuid} PRIMARY KEY, n INT", uuid),
    "caseless": Shape("id {caseless} PRIMARY KEY, n INT", word),
    "composite": Shape(
        "id {caseless}, part INT, n INT, PRIMARY KEY (id, part)",
        lambda id, generator: {**word(id // 3, generator), "part": id % 3},
    ),
    "unique": Shape("id INT UNIQUE, n INT", options={"key": "id"}),
    "surrogate": Shape("number {identity}, id {caseless} NOT NULL UNIQUE, n INT", word, {"key": "id"}),
    "trigger": Shape("id INT PRIMARY KEY, n INT"),
    "upper case": Shape('"ID" INT PRIMARY KEY, "N" INT'),
    "referenced": Shape("id {caseless} PRIMARY KEY, n INT", word),
    "unrelated keys": Shape("id INT PRIMARY KEY, n INT"),
}


def create(url: str, name: str) -> None:
    dialect, columns = dialect_of(url), SHAPES[name].columns
    if columns is None:
        return
    types = {"caseless": CASELESS[dialect], "identity": IDENTITY[dialect], "uuid": UUIDS[dialect]}
    statements = [*[COLLATION] * (dialect == "postgresql"), f"CREATE TABLE t ({columns.format(**types)})"]
    if name == "referenced":
        statements.append(f"CREATE TABLE child (up {types['caseless']}, FOREIGN KEY (up) REFERENCES t (id))")
    run(url, *statements, *(TRIGGERS[dialect] if name == "trigger" else ()))


class Workload:
    """Sends random records, and keeps the rows and dead letters that they must cause."""

    def __init__(self, name: str, seed: int) -> None:
        self.name, self.generator = name, random.Random(f"{name} {seed}")
        self.rows: dict[int, int] = {}
        self.rejected: list[bytes] = []
        self.count = 0

    def key(self, id: int, as_object: bool = False) -> bytes:
        fields = SHAPES[self.name].key_of(id + (self.name == "unrelated keys"), self.generator)
        is_plain = len(fields) == 1 and not as_object and self.generator.random() < 0.5
        return (str(fields["id"]) if is_plain else json.dumps(fields)).encode()

    def put(self, producer, id: int, is_complete: bool) -> None:
        self.count += 1
        n = -self.count if self.name == "trigger" and self.generator.random() < 0.1 else self.count
        has_fields = is_complete or self.name == "unrelated keys" or self.generator.random() < 0.5
        value = {"n": n, **(SHAPES[self.name].key_of(id, self.generator) if has_fields else {})}
        key = self.key(id)
        producer.send("t", json.dumps(value).encode(), key, partition=id % 2)
        if n > 0:
            self.rows[id] = n
        elif self.name == "trigger":
            self.rejected.append(key)

    def delete(self, producer, id: int, headers=()) -> None:
        key = self.key(id)
        producer.send("t", None, key, partition=id % 2, headers=headers)
        if self.name == "unrelated keys":
            self.rejected.append(key)
        else:
            self.rows.pop(id, None)

    def step(self, producer) -> None:
        id, choice = self.generator.randrange(IDS), self.generator.random()
        free = [other for other in range(id % 2, IDS, 2) if other not in self.rows]
        if choice < 0.2:
            self.delete(producer, id)
        elif choice < 0.4 and id in self.rows and free:
            new = self.generator.choice(free)
            self.delete(producer, id, [("__debezium.newkey", self.key(new, as_object=True))])
            self.put(producer, new, is_complete=False)
        else:
            self.put(producer, id, is_complete=False)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 4))])
@pytest.mark.parametrize("name", SHAPES)
def test_random_records_give_the_rows_of_a_model(cluster, url: str, name: str, seed: int) -> None:
    create(url, name)
    cluster.create_topic("t", partitions=2)
    workload, shape = Workload(name, seed), SHAPES[name]
    for count, batch in ((60, 2_000), (120, 2_000), (30, 4)):  # the first round is eligible for a bulk load
        with cluster.producer() as producer:
            for _ in range(count):
                if count == 60:
                    workload.put(producer, workload.generator.randrange(IDS), is_complete=True)
                else:
                    workload.step(producer)
        options = {"max_poll_records": batch, "errors_deadletterqueue_topic_name": "letters"}
        export(cluster, url, "t", **shape.options, **options)
        columns = {"upper case": '"N", "ID"', "composite": "n, id, part"}.get(name, "n, id")
        found = [
            (n, *(str(part).lower() for part in key)) for n, *key in run(url, f"SELECT {columns} FROM t")
        ]
        assert sorted(found) == sorted(
            (n, *(str(part).lower() for part in shape.key_of(id, workload.generator).values()))
            for id, n in workload.rows.items()
        )
        letters = [letter.key for letter in dead_letters(cluster)]
        assert sorted(letters) == sorted(workload.rejected)
