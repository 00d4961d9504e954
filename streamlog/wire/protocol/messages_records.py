"""Field tables for the messages that write records, read records and look up offsets.

Each line defines one field of the Kafka 4.x protocol. `schema` describes the syntax, and `schema.API_TABLE`
lists the versions of each API.
"""

TABLE = """
Produce request
  transactional_id string? =null
  acks int16
  timeout_ms int32
  topic_data []
    name string 3-12
    topic_id uuid 13+
    partition_data []
      index int32
      records records?

Produce response
  responses []
    name string 3-12
    topic_id uuid 13+
    partition_responses []
      index int32
      error_code int16
      base_offset int64
      log_append_time_ms int64 =-1
      log_start_offset int64 5+ =-1
      record_errors [] 8+
        batch_index int32
        batch_index_error_message string? =null
      error_message string? 8+ =null
      current_leader {} 10+ #0
        leader_id int32 =-1
        leader_epoch int32 =-1
  throttle_time_ms int32
  node_endpoints [] 10+ #0
    node_id int32
    host string
    port int32
    rack string? =null

Fetch request
  cluster_id string? 12+ #0 =null
  replica_id int32 4-14 =-1
  replica_state {} 15+ #1
    replica_id int32 =-1
    replica_epoch int64 =-1
  max_wait_ms int32
  min_bytes int32
  max_bytes int32 =2147483647
  isolation_level int8
  session_id int32 7+
  session_epoch int32 7+ =-1
  topics []
    topic string 4-12
    topic_id uuid 13+
    partitions []
      partition int32
      current_leader_epoch int32 9+ =-1
      fetch_offset int64
      last_fetched_epoch int32 12+ =-1
      log_start_offset int64 5+ =-1
      partition_max_bytes int32
      replica_directory_id uuid 17+ #0
      high_watermark int64 18+ #1 =9223372036854775807
  forgotten_topics_data [] 7+
    topic string 7-12
    topic_id uuid 13+
    partitions []int32
  rack_id string 11+

Fetch response
  throttle_time_ms int32
  error_code int16 7+
  session_id int32 7+
  responses []
    topic string 4-12
    topic_id uuid 13+
    partitions []
      partition_index int32
      error_code int16
      high_watermark int64
      last_stable_offset int64 =-1
      log_start_offset int64 5+ =-1
      diverging_epoch {} 12+ #0
        epoch int32 =-1
        end_offset int64 =-1
      current_leader {} 12+ #1
        leader_id int32 =-1
        leader_epoch int32 =-1
      snapshot_id {} 12+ #2
        end_offset int64 =-1
        epoch int32 =-1
      aborted_transactions []?
        producer_id int64
        first_offset int64
      preferred_read_replica int32 11+ =-1
      records records?
  node_endpoints [] 16+ #0
    node_id int32
    host string
    port int32
    rack string? =null

ListOffsets request
  replica_id int32
  isolation_level int8 2+
  topics []
    name string
    partitions []
      partition_index int32
      current_leader_epoch int32 4+ =-1
      timestamp int64
      max_num_offsets int32 0 =1
  timeout_ms int32 10+

ListOffsets response
  throttle_time_ms int32 2+
  topics []
    name string
    partitions []
      partition_index int32
      error_code int16
      old_style_offsets []int64 0
      timestamp int64 1+ =-1
      offset int64 1+ =-1
      leader_epoch int32 4+ =-1

DeleteRecords request
  topics []
    name string
    partitions []
      partition_index int32
      offset int64
  timeout_ms int32

DeleteRecords response
  throttle_time_ms int32
  topics []
    name string
    partitions []
      partition_index int32
      low_watermark int64
      error_code int16

OffsetForLeaderEpoch request
  replica_id int32 3+ =-2
  topics []
    topic string
    partitions []
      partition int32
      current_leader_epoch int32 =-1
      leader_epoch int32

OffsetForLeaderEpoch response
  throttle_time_ms int32
  topics []
    topic string
    partitions []
      error_code int16
      partition int32
      leader_epoch int32 =-1
      end_offset int64 =-1
"""
