"""Field tables for the messages about connections, brokers, configuration and access control.

Each line defines one field of the Kafka 4.x protocol. `schema` describes the syntax, and `schema.API_TABLE`
lists the versions of each API.
"""

TABLE = """
ApiVersions request
  client_software_name string 3+
  client_software_version string 3+

ApiVersions response
  error_code int16
  api_keys []
    api_key int16
    min_version int16
    max_version int16
  throttle_time_ms int32 1+
  supported_features [] 3+ #0
    name string
    min_version int16
    max_version int16
  finalized_features_epoch int64 3+ #1 =-1
  finalized_features [] 3+ #2
    name string
    max_version_level int16
    min_version_level int16
  zk_migration_ready bool 3+ #3

SaslHandshake request
  mechanism string

SaslHandshake response
  error_code int16
  mechanisms []string

SaslAuthenticate request
  auth_bytes bytes

SaslAuthenticate response
  error_code int16
  error_message string?
  auth_bytes bytes
  session_lifetime_ms int64 1+

DescribeCluster request
  include_cluster_authorized_operations bool
  endpoint_type int8 1+ =1
  include_fenced_brokers bool 2+

DescribeCluster response
  throttle_time_ms int32
  error_code int16
  error_message string? =null
  endpoint_type int8 1+ =1
  cluster_id string
  controller_id int32 =-1
  brokers []
    broker_id int32
    host string
    port int32
    rack string? =null
    is_fenced bool 2+
  cluster_authorized_operations int32 =-2147483648

DescribeLogDirs request
  topics []?
    topic string
    partitions []int32

DescribeLogDirs response
  throttle_time_ms int32
  error_code int16 3+
  results []
    error_code int16
    log_dir string
    topics []
      name string
      partitions []
        partition_index int32
        partition_size int64
        offset_lag int64
        is_future_key bool
    total_bytes int64 4+ =-1
    usable_bytes int64 4+ =-1
    is_cordoned bool 5+

AlterReplicaLogDirs request
  dirs []
    path string
    topics []
      name string
      partitions []int32

AlterReplicaLogDirs response
  throttle_time_ms int32
  results []
    topic_name string
    partitions []
      partition_index int32
      error_code int16

DescribeQuorum request
  topics []
    topic_name string
    partitions []
      partition_index int32

DescribeQuorum response
  error_code int16
  error_message string? 2+ =null
  topics []
    topic_name string
    partitions []
      partition_index int32
      error_code int16
      error_message string? 2+ =null
      leader_id int32
      leader_epoch int32
      high_watermark int64
      current_voters []
        replica_id int32
        replica_directory_id uuid 2+
        log_end_offset int64
        last_fetch_timestamp int64 1+ =-1
        last_caught_up_timestamp int64 1+ =-1
      observers []
        replica_id int32
        replica_directory_id uuid 2+
        log_end_offset int64
        last_fetch_timestamp int64 1+ =-1
        last_caught_up_timestamp int64 1+ =-1
  nodes [] 2+
    node_id int32
    listeners []
      name string
      host string
      port uint16

UnregisterBroker request
  broker_id int32

UnregisterBroker response
  throttle_time_ms int32
  error_code int16
  error_message string?

ListConfigResources request
  resource_types []int8 1+

ListConfigResources response
  throttle_time_ms int32
  error_code int16
  config_resources []
    resource_name string
    resource_type int8 1+ =16

DescribeConfigs request
  resources []
    resource_type int8
    resource_name string
    configuration_keys []string?
  include_synonyms bool
  include_documentation bool 3+

DescribeConfigs response
  throttle_time_ms int32
  results []
    error_code int16
    error_message string?
    resource_type int8
    resource_name string
    configs []
      name string
      value string?
      read_only bool
      config_source int8 =-1
      is_sensitive bool
      synonyms []
        name string
        value string?
        source int8
      config_type int8 3+
      documentation string? 3+

AlterConfigs request
  resources []
    resource_type int8
    resource_name string
    configs []
      name string
      value string?
  validate_only bool

AlterConfigs response
  throttle_time_ms int32
  responses []
    error_code int16
    error_message string?
    resource_type int8
    resource_name string

IncrementalAlterConfigs request
  resources []
    resource_type int8
    resource_name string
    configs []
      name string
      config_operation int8
      value string?
  validate_only bool

IncrementalAlterConfigs response
  throttle_time_ms int32
  responses []
    error_code int16
    error_message string?
    resource_type int8
    resource_name string

DescribeAcls request
  resource_type_filter int8
  resource_name_filter string?
  pattern_type_filter int8 =3
  principal_filter string?
  host_filter string?
  operation int8
  permission_type int8

DescribeAcls response
  throttle_time_ms int32
  error_code int16
  error_message string?
  resources []
    resource_type int8
    resource_name string
    pattern_type int8 =3
    acls []
      principal string
      host string
      operation int8
      permission_type int8

CreateAcls request
  creations []
    resource_type int8
    resource_name string
    resource_pattern_type int8 =3
    principal string
    host string
    operation int8
    permission_type int8

CreateAcls response
  throttle_time_ms int32
  results []
    error_code int16
    error_message string?

DeleteAcls request
  filters []
    resource_type_filter int8
    resource_name_filter string?
    pattern_type_filter int8 =3
    principal_filter string?
    host_filter string?
    operation int8
    permission_type int8

DeleteAcls response
  throttle_time_ms int32
  filter_results []
    error_code int16
    error_message string?
    matching_acls []
      error_code int16
      error_message string?
      resource_type int8
      resource_name string
      pattern_type int8 =3
      principal string
      host string
      operation int8
      permission_type int8

DescribeClientQuotas request
  components []
    entity_type string
    match_type int8
    match string?
  strict bool

DescribeClientQuotas response
  throttle_time_ms int32
  error_code int16
  error_message string?
  entries []?
    entity []
      entity_type string
      entity_name string?
    values []
      key string
      value float64

AlterClientQuotas request
  entries []
    entity []
      entity_type string
      entity_name string?
    ops []
      key string
      value float64
      remove bool
  validate_only bool

AlterClientQuotas response
  throttle_time_ms int32
  entries []
    error_code int16
    error_message string?
    entity []
      entity_type string
      entity_name string?

DescribeUserScramCredentials request
  users []?
    name string

DescribeUserScramCredentials response
  throttle_time_ms int32
  error_code int16
  error_message string?
  results []
    user string
    error_code int16
    error_message string?
    credential_infos []
      mechanism int8
      iterations int32

AlterUserScramCredentials request
  deletions []
    name string
    mechanism int8
  upsertions []
    name string
    mechanism int8
    iterations int32
    salt bytes
    salted_password bytes

AlterUserScramCredentials response
  throttle_time_ms int32
  results []
    user string
    error_code int16
    error_message string?

GetTelemetrySubscriptions request
  client_instance_id uuid

GetTelemetrySubscriptions response
  throttle_time_ms int32
  error_code int16
  client_instance_id uuid
  subscription_id int32
  accepted_compression_types []int8
  push_interval_ms int32
  telemetry_max_bytes int32
  delta_temporality bool
  requested_metrics []string

PushTelemetry request
  client_instance_id uuid
  subscription_id int32
  terminating bool
  compression_type int8
  metrics bytes

PushTelemetry response
  throttle_time_ms int32
  error_code int16
"""
