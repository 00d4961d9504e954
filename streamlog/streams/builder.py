"""`ProgramBuilder`: a program that creates the streams and tables through which steps are added to it."""

from streamlog.streams.grouped import Grouped
from streamlog.streams.program import Program
from streamlog.streams.stream import Stream
from streamlog.streams.table import Table
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.deployment.key_fields import check_key_field
lazy from streamlog.streams.hooks import Hooks
lazy from streamlog.streams.program import Options
lazy from streamlog.streams.rows.expressions import ColumnFunction
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.rows.topology import Node
lazy from streamlog.streams.rows.typedefs import ComputeColumn, Value
lazy from streamlog.streams.rows.windows import Windows
lazy from streamlog.streams.steps.aggregates import Aggregates
lazy from streamlog.streams.steps.joins.global_table import GlobalTable
lazy from streamlog.streams.steps.typedefs import AnyStream, AnyTable, StreamOrTable


class ProgramBuilder(Program):
    """A program, and the parts of its definition that consist of steps.

    The modules that add steps call its methods to wrap their results, because they cannot import `Stream`, `Table`
    and `Grouped`, which import them.
    """

    def __init__(self, name: str, cluster: Cluster | str | None, options: Options, hooks: Hooks) -> None:
        super().__init__(name, cluster, options, hooks)
        self.global_tables: list[GlobalTable] = []
        self.aggregates: dict[str, Aggregates] = {}
        """The aggregates of each store that holds any."""

    def stream(
        self, node: Node, key_format: Format, value_format: Format | None, is_moved: bool = False
    ) -> AnyStream:
        """Wrap a node's output in a `Stream`."""
        return Stream(self, node, key_format, value_format, is_moved)

    def table(
        self,
        node: Node,
        key_format: Format,
        value_format: Format | None,
        windows: Windows | None = None,
        results: ComputeColumn | None = None,
    ) -> AnyTable:
        """Wrap the output of a node that emits table updates in a `Table`."""
        key_format.compare()
        self.table_nodes[node] = windows
        return Table(self, node, key_format, value_format, windows, results)

    def grouped(
        self, of: StreamOrTable, key: ColumnFunction | None, key_format: Format
    ) -> Grouped[Value, Value]:
        """Group a stream or table by `key`, or by the record key if that is None."""
        key_format.compare()
        return Grouped(of, key, key_format)

    def check_key_field(self, store: str, field: str) -> None:
        """Handle a field of the computed keys that a store's keys lack. Steps cannot import `deployment`."""
        check_key_field(self, store, field)
