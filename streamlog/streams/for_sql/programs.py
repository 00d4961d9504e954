"""The definition of an application: its nodes, its streams and tables, and the hooks that a query replaces."""

from streamlog.streams.rows.topology import (
    ALL,
    CLOCK,
    EACH,
    HAVING,
    OLDS,
    VALUES,
    Node,
    Operate,
    SourceNode,
    plain_name,
    reached,
    upstream_of,
)
lazy from streamlog.streams.app import HookedStreams, Streams
lazy from streamlog.streams.hooks import Hooks
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.rows.error_policy import Faults
lazy from streamlog.streams.rows.links import NO_LINKS, Feed, Inputs, Links, OutputClock
lazy from streamlog.streams.rows.records import OutputRecords
lazy from streamlog.streams.steps.processor import Batch
lazy from streamlog.streams.steps.typedefs import AnyStream, AnyTable, StreamOrTable
lazy from streamlog.streams.stream import Stream
lazy from streamlog.streams.table import Table
lazy from streamlog.streams.tasks.task import Task
