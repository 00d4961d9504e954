"""Evaluate functions and expressions on rows, applying the error policy to the rows that fail.

A column is computed in one loop. If a row raises, the number of results so far identifies it, and the loop
resumes after it, so no function is called twice for a record.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from types import CoroutineType, GeneratorType
from typing import Any

from streamlog.streams.rows.async_calls import needs_await, resolved
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.copies import copied
from streamlog.streams.rows.csv_cells import inputs_of, with_text_types
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.typedefs import Value
lazy from streamlog.streams.tasks.task import Task

type Fill = Callable[[list[Value], Iterator[Value]], None]


def computed(
    task: Task, column: ColumnFunction, rows: RowBatch, step: object
) -> tuple[list[Value], RowBatch]:
    """Return a column's results and their rows, omitting the rows that failed and were skipped."""
    results, rows = all_computed(task, [column], rows, step)
    return results[0], rows


def all_computed(
    task: Task, columns: Sequence[ColumnFunction], rows: RowBatch, step: object
) -> tuple[list[list[Value]], RowBatch]:
    """Compute several columns like `computed`. A row that fails in one is omitted from all."""
    failed: set[int] = set()
    results = []
    for column in columns:
        values = rows.shown if rows.headers is None else inputs_of(column, rows.shown, rows.headers)
        if column.text_types and column.needs_cell_types:
            values = with_text_types(column, values)
        if column.is_pure:
            try:
                results.append(column.of(values))
                continue
            except Exception:
                pass  # the loop below finds the row that failed
        results.append(filled(task, column.fill, values, rows, step, failed, column.may_defer))
    return kept(results, rows, failed)


def filled(
    task: Task,
    fill: Fill,
    given: Iterable[Value],
    rows: RowBatch,
    step: object,
    failed: set[int],
    may_defer: bool = False,
) -> list[Value]:
    """Return a result for each element of `given`, which has one element per row.

    A row that fails and is skipped gets None, and its index is added to `failed`. Awaitable results are
    awaited. Unless `may_defer` is true, only the first result is inspected to detect them.
    """
    results = _fill_all(task, fill, iter(given), rows, step, failed)
    if not any(map(needs_await, set(map(type, results if may_defer else results[:1])))):
        return results
    rest = iter(results)
    try:
        return _fill_all(task, _fill_resolved, rest, rows, step, failed)
    finally:
        for unused in rest:
            if type(unused) is CoroutineType:
                unused.close()  # avoids a "never awaited" warning for each record after a fatal error


def _fill_resolved(results: list[Value], pending: Iterator[Value]) -> None:
    results.extend(map(resolved, pending))


def _fill_all(
    task: Task, fill: Fill, rest: Iterator[Any], rows: RowBatch, step: object, failed: set[int]
) -> list[Any]:
    results: list[Any] = []
    while True:
        try:
            fill(results, rest)
            if len(results) < len(rows):  # `map` takes this exception for the end of its input
                raise RuntimeError("the function raised StopIteration")
            return results
        except Exception as error:
            index = len(results)
            if index not in failed:
                task.judge(rows.order[index], error, step)
                failed.add(index)
            results.append(None)


def elements_of(result: Iterable[Value]) -> list[Value]:
    """Collect what a function returned. A generator may change a value after yielding it, so that is copied."""
    return list(map(copied, result) if type(result) is GeneratorType else result)


def kept(results: list[list[Value]], rows: RowBatch, failed: set[int]) -> tuple[list[list[Value]], RowBatch]:
    """Remove the failed rows from the results and the rows."""
    if not failed:
        return results, rows
    good = [index for index in range(len(rows)) if index not in failed]
    return [[column[index] for index in good] for column in results], rows.at(good)
