"""The broker's API for groups and transactions, re-exported from `core` for layers that only see `broker`.

It is separate from `api`, which `import streamlog` loads, so that only code that serves groups imports it.
"""

from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC as CONSUMER_OFFSETS_TOPIC
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC as SHARE_STATE_TOPIC
from streamlog.core.cluster.cluster_image import ClusterImage as ClusterImage
from streamlog.core.cluster.cluster_image import TopicImage as TopicImage
from streamlog.core.coordinator_partition import coordinator_partition as coordinator_partition
from streamlog.core.group.consumer_assignment import preferred_assignor as preferred_assignor
from streamlog.core.group.consumer_members import JOIN_EPOCH as JOIN_EPOCH
from streamlog.core.group.consumer_members import ConsumerMember as ConsumerMember
from streamlog.core.group.consumer_protocol import decode_assignment as decode_assignment
from streamlog.core.group.consumer_protocol import decode_subscription as decode_subscription
from streamlog.core.group.group_events import AwaitReplication as AwaitReplication
from streamlog.core.group.group_events import ConsumerGroupHeartbeat as ConsumerGroupHeartbeat
from streamlog.core.group.group_events import ConsumerGroupHeartbeatReply as ConsumerGroupHeartbeatReply
from streamlog.core.group.group_events import DeleteGroup as DeleteGroup
from streamlog.core.group.group_events import Heartbeat as Heartbeat
from streamlog.core.group.group_events import JoinGroup as JoinGroup
from streamlog.core.group.group_events import JoinGroupReply as JoinGroupReply
from streamlog.core.group.group_events import LeaveGroup as LeaveGroup
from streamlog.core.group.group_events import LeaveGroupReply as LeaveGroupReply
from streamlog.core.group.group_events import LeavingMember as LeavingMember
from streamlog.core.group.group_events import OffsetCommit as OffsetCommit
from streamlog.core.group.group_events import OffsetCommitReply as OffsetCommitReply
from streamlog.core.group.group_events import OffsetDelete as OffsetDelete
from streamlog.core.group.group_events import OffsetDeleteReply as OffsetDeleteReply
from streamlog.core.group.group_events import SyncGroup as SyncGroup
from streamlog.core.group.group_events import SyncGroupReply as SyncGroupReply
from streamlog.core.group.group_events import TxnOffsetCommit as TxnOffsetCommit
from streamlog.core.group.group_offsets import check_fetch as check_fetch
from streamlog.core.share import share_events as share_events
from streamlog.core.share.schedule_topic import schedule_name as schedule_name
from streamlog.core.share.share_state import ShareMember as ShareMember
from streamlog.core.share.share_state import ShareSettings as ShareSettings
from streamlog.core.transaction.transaction import PRODUCER_EPOCH_MAX as PRODUCER_EPOCH_MAX
from streamlog.core.transaction.transaction import STATE_NAMES as STATE_NAMES
from streamlog.core.transaction.transaction import TransactionState as TransactionState
