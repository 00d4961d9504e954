"""Field tables for the messages about topics, partitions and leaders.

Each line defines one field of the Kafka 4.x protocol. `schema` describes the syntax, and `schema.API_TABLE`
lists the versions of each API.
"""

TABLE = """
Metadata request
  topics []?1+
    topic_id uuid 10+
    name string?10+
  allow_auto_topic_creation bool 4+ =true
  include_cluster_authorized_operations bool 8-10
  include_topic_authorized_operations bool 8+

Metadata response
  throttle_time_ms int32 3+
  brokers []
    node_id int32
    host string
    port int32
    rack string? 1+ =null
  cluster_id string? 2+ =null
  controller_id int32 1+ =-1
  topics []
    error_code int16
    name string?12+
    topic_id uuid 10+
    is_internal bool 1+
    partitions []
      error_code int16
      partition_index int32
      leader_id int32
      leader_epoch int32 7+ =-1
      replica_nodes []int32
      isr_nodes []int32
      offline_replicas []int32 5+
    topic_authorized_operations int32 8+ =-2147483648
  cluster_authorized_operations int32 8-10 =-2147483648
  error_code int16 13+

CreateTopics request
  topics []
    name string
    num_partitions int32
    replication_factor int16
    assignments []
      partition_index int32
      broker_ids []int32
    configs []
      name string
      value string?
  timeout_ms int32 =60000
  validate_only bool

CreateTopics response
  throttle_time_ms int32
  topics []
    name string
    topic_id uuid 7+
    error_code int16
    error_message string?
    topic_config_error_code int16 5+ #0
    num_partitions int32 5+ =-1
    replication_factor int16 5+ =-1
    configs []? 5+
      name string
      value string?
      read_only bool
      config_source int8 =-1
      is_sensitive bool

DeleteTopics request
  topics [] 6+
    name string? =null
    topic_id uuid
  topic_names []string 1-5
  timeout_ms int32

DeleteTopics response
  throttle_time_ms int32
  responses []
    name string?6+
    topic_id uuid 6+
    error_code int16
    error_message string? 5+ =null

CreatePartitions request
  topics []
    name string
    count int32
    assignments []?
      broker_ids []int32
  timeout_ms int32
  validate_only bool

CreatePartitions response
  throttle_time_ms int32
  results []
    name string
    error_code int16
    error_message string? =null

DescribeTopicPartitions request
  topics []
    name string
  response_partition_limit int32 =2000
  cursor {}? =null
    topic_name string
    partition_index int32

DescribeTopicPartitions response
  throttle_time_ms int32
  topics []
    error_code int16
    name string?
    topic_id uuid
    is_internal bool
    partitions []
      error_code int16
      partition_index int32
      leader_id int32
      leader_epoch int32 =-1
      replica_nodes []int32
      isr_nodes []int32
      eligible_leader_replicas []int32? =null
      last_known_elr []int32? =null
      offline_replicas []int32
    topic_authorized_operations int32 =-2147483648
  next_cursor {}? =null
    topic_name string
    partition_index int32

ElectLeaders request
  election_type int8 1+
  topic_partitions []?
    topic string
    partitions []int32
  timeout_ms int32 =60000

ElectLeaders response
  throttle_time_ms int32
  error_code int16 1+
  replica_election_results []
    topic string
    partition_result []
      partition_id int32
      error_code int16
      error_message string?

AlterPartitionReassignments request
  timeout_ms int32 =60000
  allow_replication_factor_change bool 1+ =true
  topics []
    name string
    partitions []
      partition_index int32
      replicas []int32? =null

AlterPartitionReassignments response
  throttle_time_ms int32
  allow_replication_factor_change bool 1+ =true
  error_code int16
  error_message string?
  responses []
    name string
    partitions []
      partition_index int32
      error_code int16
      error_message string?

ListPartitionReassignments request
  timeout_ms int32 =60000
  topics []? =null
    name string
    partition_indexes []int32

ListPartitionReassignments response
  throttle_time_ms int32
  error_code int16
  error_message string?
  topics []
    name string
    partitions []
      partition_index int32
      replicas []int32
      adding_replicas []int32
      removing_replicas []int32
"""
