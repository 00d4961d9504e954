"""The functions that add joins, aggregations and other steps to a program, and the rules that they take."""

from streamlog.streams.steps.aggregation import add_aggregation
from streamlog.streams.steps.distinct import add_distinct
from streamlog.streams.steps.empty_total import TOTAL
from streamlog.streams.steps.evaluation import computed
from streamlog.streams.steps.group_rows import GroupInput
from streamlog.streams.steps.joins.candidates import NewSearch
from streamlog.streams.steps.joins.changelog_join import join_changes
from streamlog.streams.steps.joins.foreign_key_join import join_foreign
from streamlog.streams.steps.joins.lookup_node import LookupRule
from streamlog.streams.steps.joins.stream_join import JoinSide, add_join
from streamlog.streams.steps.joins.table_join import ValueJoiner, join_table, join_tables
from streamlog.streams.steps.key_by import GroupingRule, KeyedInput, encoded_keys, regrouped
from streamlog.streams.steps.keyed_state import Lifetime, Updates
from streamlog.streams.steps.over import GroupSlice, add_window_functions
from streamlog.streams.steps.processor import batches
from streamlog.streams.steps.sink import converted
from streamlog.streams.steps.suppress import final
from streamlog.streams.steps.time_order import in_time_order
from streamlog.streams.steps.top_n import ROW_NUMBER, Ranking, top
from streamlog.streams.tasks.deadlines import FOREVER
