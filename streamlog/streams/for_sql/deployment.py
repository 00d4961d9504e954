"""The stored facts about an application, and the comparison that decides whether a changed query can resume."""

from streamlog.streams.deployment.backfills import Backfills
from streamlog.streams.deployment.changes import grace_period_ms, has_other_columns_only
from streamlog.streams.deployment.comparison import known_manifest
from streamlog.streams.deployment.findings import ACCEPT, REBUILD, Finding, Kind, Plan
from streamlog.streams.deployment.lifecycle import Deployment, PendingEdits
from streamlog.streams.deployment.manifest import read_recorded
from streamlog.streams.deployment.outdated_outputs import note_outdated, note_unknown_groups
from streamlog.streams.deployment.replay_limits import Obstacle, find_obstacle, has_lost_rows
from streamlog.streams.deployment.survey import count_records, read_committed
from streamlog.streams.deployment.table_outputs import latest_rows
from streamlog.streams.rows.topology import repartition_topic
from streamlog.streams.running.planning import deployment_of
