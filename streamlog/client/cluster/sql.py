"""The interface of `Cluster.sql`.

The implementation is in a higher layer (`sql`), so its import is lazy.
"""

from collections.abc import Callable
from typing import Any, Final, Protocol, cast

from streamlog.runtime import new_process_lock
lazy from streamlog.client.cancellation import Cancellation
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.rows import Rows
lazy from streamlog.sql import session as sql_session


class Sql(Protocol):
    """The SQL interface of a cluster, available as `cluster.sql`. Call it to execute a statement."""

    def __call__(
        self, text: str, *parameters: Any, read_only: bool = False, cancellation: Cancellation | None = None
    ) -> Rows:
        """Execute one SQL statement, or several separated by semicolons.

        Args:
            text: The SQL text.
            *parameters: One value for each `?` placeholder.
            read_only: Reject statements that change anything. A SELECT then does not run the persistent
                queries behind its tables, and its result has a warning if it may be out of date.
            cancellation: A handle with which another thread can stop the statement.

        Returns:
            The rows of the last statement.

        Raises:
            SqlError: A statement is invalid. The message shows the position of the error.
            ReadOnlyError: `read_only` is true, and a statement would change something.
            QueryCancelledError: The statement was cancelled.
        """

    def function(
        self, given: Callable[..., Any] | None = None, *, name: str | None = None, returns: str = "ANY"
    ) -> Any:
        """Register a Python function as a user-defined function for this process. Use it as a decorator.

        If any argument is NULL, the function is not called and the result is NULL.

        Args:
            given: The function. Omit it to get a decorator that applies the other arguments.
            name: The name in SQL. Defaults to the function's name.
            returns: The SQL type of the result, such as `"DOUBLE"`.

        Returns:
            The function, or a decorator if `given` is omitted.
        """

    def run(self, stop_at_end: bool = False) -> None:
        """Run the persistent queries defined by `CREATE ... AS SELECT` and `INSERT ... SELECT`.

        Block until Ctrl-C, SIGTERM or `stop()`.

        Args:
            stop_at_end: Return after processing the records that exist now.
        """

    def stop(self) -> None:
        """Make `run` commit its work in progress and return. Any thread may call this."""

    def close(self) -> None:
        """Stop the queries that run in this process. `Cluster.close` calls this."""

    @property
    def has_queries(self) -> bool:
        """Whether any persistent queries are defined. Their results are updated only while they run."""


_first_use: Final = new_process_lock()


class SqlMixin:
    """The `sql` property of `Cluster`."""

    _sql: Sql | None = None

    @property
    def sql(self) -> Sql:
        """The SQL interface, for querying topics.

        Example:
            ```python
            for row in cluster.sql("SELECT level, COUNT(*) FROM logs GROUP BY level"):
                print(row)
            ```
        """
        if self._sql is None:
            session = sql_session.Sql(cast("Cluster", self))
            with _first_use:  # threads must share one session, because it runs the queries
                self._sql = self._sql or session
        return self._sql


def discard_session(cluster: SqlMixin) -> None:
    """Make the next use of `sql` start a new session. The current one must have been closed."""
    cluster._sql = None
