"""The definition of an application: its nodes, its streams and tables, and the hooks that a query replaces."""

from streamlog.streams.app import HookedStreams, Streams
from streamlog.streams.hooks import Hooks
from streamlog.streams.program import Program
from streamlog.streams.rows.error_policy import Faults
from streamlog.streams.rows.links import NO_LINKS, Feed, Inputs, Links, OutputClock
from streamlog.streams.rows.records import OutputRecords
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
from streamlog.streams.steps.processor import Batch
from streamlog.streams.steps.typedefs import AnyStream, AnyTable, StreamOrTable
from streamlog.streams.stream import Stream
from streamlog.streams.table import Table
from streamlog.streams.tasks.task import Task
