"""`cluster.sql` for asyncio: await a statement for all rows, or iterate over it with `async for`.

    rows = await cluster.sql("SELECT page, COUNT(*) FROM clicks GROUP BY page")
    async for row in cluster.sql("SELECT page, COUNT(*) AS n FROM clicks GROUP BY page EMIT CHANGES"): ...

Each running push query has its own thread, which blocks until the next row arrives.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Generator
from contextvars import copy_context
from functools import partial
from typing import Any

from streamlog.aio.missing_await import NeedsAsyncFor, NeedsAwait
from streamlog.client.cancellation import Cancellation
from streamlog.errors import UnsupportedOperationError
from streamlog.runtime import thread_pool
lazy from streamlog.aio.waiting import Workers
lazy from streamlog.client.rows import ResultWarning, Row, Rows


class Statement(NeedsAsyncFor, NeedsAwait):
    """A SQL statement that runs when it is awaited or iterated with `async for`."""

    _how_to_await = "`rows = await cluster.sql(...)`, or `async for row in cluster.sql(...)`"

    def __init__(self, workers: Workers, execute: Callable[[], Rows], text: str) -> None:
        self._workers, self._execute, self._text = workers, execute, text
        self._result: Rows | None = None

    def __repr__(self) -> str:
        return f"<statement {self._text!r:.60}, not awaited>"

    def __await__(self) -> Generator[Any, None, Rows]:
        return self._rows().__await__()

    async def _executed(self) -> Rows:
        """Execute the statement in a thread. If the task is cancelled, a running query stops as well."""
        cancellation = Cancellation()
        context = copy_context()  # it identifies the task's transaction and its `process` worker
        try:
            rows = await asyncio.shield(
                self._workers.submit(partial(context.run, cancellation.run, self._execute), waits=True)
            )
        finally:
            cancellation.is_set = True
        assert rows is not None
        self._result = rows
        return rows

    @property
    def warnings(self) -> tuple[ResultWarning, ...]:
        """The warnings of the result so far, for a statement that is iterated with `async for`."""
        return () if self._result is None else self._result.warnings

    async def _rows(self) -> Rows:
        rows = await self._executed()
        if not rows.is_finite:
            raise UnsupportedOperationError(
                "a push query (EMIT CHANGES) never ends, so it cannot be awaited; use `async for row in "
                "cluster.sql(...)`"
            )
        return rows

    async def __aiter__(self) -> AsyncIterator[Row]:
        rows: Any = await self._executed()
        if rows.is_finite:
            for row in rows:
                yield row
            return
        thread = thread_pool("streamlog-aio-sql", 1)
        loop = asyncio.get_running_loop()
        iterator, cancellation = iter(rows), Cancellation()
        try:
            while True:
                row = await loop.run_in_executor(thread, cancellation.run, lambda: next(iterator, None))
                if row is None:
                    break
                yield row
        finally:
            cancellation.is_set = True
            rows.close()
            thread.submit(iterator.close)
            thread.shutdown(wait=False)
