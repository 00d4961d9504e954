"""Send the values of one field through each output that infers its type, and describe the result in one line.

`python -m tests.values.outputs` prints a table of the results. Given such a table, it prints only the differences.
"""

import json
import logging
import sqlite3
import sys
import warnings
from contextlib import closing, contextmanager
from itertools import product
from logging.handlers import BufferingHandler
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow
import pyarrow.compute
import pyarrow.parquet

import streamlog
from streamlog import Record, connectors, dbapi
from streamlog.files.column_types import HEADER

LONG = "9007199254740993"
"""The smallest integer that a float rounds."""
SCALARS = [
    *("null", "true", "1", LONG, "-1152921504606846976", "9223372036854775808", "1" + "0" * 40),
    *("0.5", "0.1234567890123456789012", "1e300", '"x"', '"NaN"', '"2024-03-01"'),
]
NESTED = ["null", "1", "[]", "[1]", "[0.5]", '["x"]', f"[{LONG}]", "{}", '{"a":1}', '{"a":"x"}', '{"b":[1]}']
CELLS = [
    *("1", '"x"', "boolean:yes", "integer:1", f"integer:{LONG}", "double:0.5", "decimal:1.50", "time:10:00"),
    *("date:2024-03-01", "timestamp:2024-03-01T10:00", "timestamptz:2024-03-01T10:00+01:00"),
]
"""A value such as `integer:1` is a cell of a CSV file, with its column's type."""
SINGLES = ['[1,"x"]', f"[{LONG},0.5]", "[null,1]", "[[1],1]", '[{"a":1},{"a":"x"}]', "[true,1]"]
TRIPLES = [("1", "0.5", LONG), ("1", "null", '"x"'), ("0.5", LONG, "1e300"), ("true", "1", "0.5")]
CASES = list(
    dict.fromkeys(
        [
            *((value,) for value in (*SCALARS, *NESTED, *CELLS, *SINGLES)),
            *(pair for group in (SCALARS, NESTED, CELLS) for pair in product(group, repeat=2)),
            *TRIPLES,
        ]
    )
)
CASES = [case for case in CASES if len(set(case)) == len(case)]
ERROR, WARNS = "error", " (warns)"


def record_of(value: str, partition: int, offset: int) -> Record:
    """Return a record whose field `v` has the value."""
    headers = ()
    if value[0].isalpha() and ":" in value:
        kind, _, cell = value.partition(":")
        value, headers = json.dumps(cell), ((HEADER, json.dumps({"v": kind}).encode()),)
    return Record("t", partition, offset, value=b'{"v":%b}' % value.encode(), headers=headers, timestamp=1)


def described(kind: object, values: list) -> str:
    return f"{kind} {json.dumps(values, default=lambda value: f'{type(value).__name__} {value}')}"


def of_table(table) -> str:
    return described(table["v"].type, table["v"].to_pylist()) if "v" in table.column_names else "no column"


@contextmanager
def cluster_with(batches: list[list[Record]]):
    with streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster:
        cluster.create_topic("t", partitions=3)
        with cluster.producer() as producer:
            for batch in batches:
                producer.send_many("t", batch)
        yield cluster


QUERY = "SELECT v FROM t ORDER BY rowpartition, rowoffset"


def sql(cluster) -> str:
    rows = cluster.sql(QUERY)
    return described(rows.types[0], [row.v for row in rows]) + WARNS * bool(rows.warnings)


def cursor(cluster) -> str:
    _, code, _, _, precision, scale, _ = dbapi.connect(cluster).cursor().execute(QUERY).description[0]
    return code if precision is None else f"{code}({precision}, {scale})"


def in_order(table):
    return table.take(pyarrow.compute.sort_indices(table["partition"]))


def write(sink, batches: list[list[Record]]) -> None:
    sink.positions()
    for batch in batches:
        sink.write(batch, {f"sink t-{batch[0].partition} id": len(batch)})


def parquet(batches: list[list[Record]], folder: Path) -> str:
    write(connectors.parquet(folder), batches)
    files = [pyarrow.parquet.ParquetFile(path).read() for path in sorted(folder.glob("*.parquet"))]
    return of_table(pyarrow.concat_tables(files, promote_options="default"))


def sqlite(batches: list[list[Record]], folder: Path) -> str:
    with closing(connectors.sql(f"sqlite:///{folder}/t.db", auto_evolve=True)) as sink:
        write(sink, batches)
    with closing(sqlite3.connect(folder / "t.db")) as database:
        kinds = database.execute("SELECT type FROM pragma_table_info('t') WHERE name = 'v'").fetchall()
        if not kinds:
            return "no column"
        rows = database.execute("SELECT v FROM t ORDER BY _partition, _offset")
        return described(kinds[0][0], [value for (value,) in rows])


READERS = {
    "sql": sql,
    "dbapi": cursor,
    "rows.arrow": lambda cluster: of_table(cluster.sql(QUERY).arrow()),
    "table(rows)": lambda cluster: of_table(pyarrow.table(cluster.sql(QUERY))),
    "to_arrow": lambda cluster: of_table(in_order(cluster.topic("t").to_arrow())),
    "arrow_batches": lambda cluster: of_table(in_order(cluster.topic("t").arrow_batches().read_all())),
}
SINKS = {"parquet": parquet, "sqlite": sqlite}


def outcome(output, *arguments) -> str:
    """Return the description of an output's result, which notes any warning, or `ERROR`."""
    logger, handler = logging.getLogger("streamlog"), BufferingHandler(1_000)
    handler.setLevel(logging.WARNING)
    logger.addHandler(handler)
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("ignore")
            warnings.simplefilter("always", UserWarning)
            result = output(*arguments)
    except Exception:
        return ERROR
    finally:
        logger.removeHandler(handler)
    return result + WARNS * bool(caught or handler.buffer)


def results_of(batches: list[list[Record]]) -> dict[str, str]:
    with cluster_with(batches) as cluster:
        results = {name: outcome(reader, cluster) for name, reader in READERS.items()}
    for name, sink in SINKS.items():
        with TemporaryDirectory() as folder:
            results[name] = outcome(sink, batches, Path(folder))
    return results


def results(case: tuple[str, ...]) -> dict[str, str]:
    """Return each output's result for the values in one batch, and with each value in a partition of its own."""
    together = results_of([[record_of(value, 0, offset) for offset, value in enumerate(case)]])
    if len(case) == 1:
        return together
    split = results_of([[record_of(value, partition, 0)] for partition, value in enumerate(case)])
    return together | {f"{name}/split": result for name, result in split.items()}


def formatted(case: tuple[str, ...], results: dict[str, str]) -> str:
    """Return the entry of a case. Outputs with the same result share a line, and `name/both` includes the split."""
    by_result: dict[str, list[str]] = {}
    for name, result in results.items():
        names = by_result.setdefault(result, [])
        if (plain := name.removesuffix("/split")) in names:
            names[names.index(plain)] = f"{plain}/both"
        else:
            names.append(name)
    return "\n".join([" ".join(case), *(f"  {' '.join(names)}: {text}" for text, names in by_result.items())])


def parsed(table: str) -> dict[tuple[str, ...], dict[str, str]]:
    """Return the results that a table lists, by case and output."""
    cases: dict[tuple[str, ...], dict[str, str]] = {}
    for line in table.splitlines():
        if not line.startswith(" "):
            entry = cases[tuple(line.split())] = {}
            continue
        names, _, result = line.partition(": ")
        for name in names.split():
            plain = name.removesuffix("/both")
            entry.update(dict.fromkeys([name] if plain == name else [plain, f"{plain}/split"], result))
    return cases


if __name__ == "__main__":
    known = parsed(Path(sys.argv[1]).read_text()) if sys.argv[1:] else {}
    for case in CASES:
        if new := {
            name: text for name, text in results(case).items() if text != known.get(case, {}).get(name)
        }:
            print(formatted(case, new))
