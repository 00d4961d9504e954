"""Options of librdkafka and other Kafka clients that the Kafka backend rejects, with their alternatives.

The options that are passed through are listed in `options.CONNECTION`. An option that may affect security is
never ignored silently: an unknown name that starts with one of `CONNECTION_PREFIXES` is rejected.

Sources: librdkafka 2.16, CONFIGURATION.md; Kafka's SslConfigs and SaslConfigs; kafka-python's KafkaProducer.
"""

from collections.abc import Mapping
from typing import Final

CONNECTION_PREFIXES: Final = (
    "broker_address_",
    "reconnect_backoff_",
    "sasl_",
    "security_",
    "socket_",
    "ssl_",
)

_URL: Final = "specify the brokers in the URL: kafka://host:port,host:port"
_ONLY_IN_C: Final = "it can only be set through librdkafka's C API"
_LISTENERS: Final = (
    "listeners are arguments of group.consumer and subscribe: on_assigned, on_revoked, on_lost"
)
_POSITIONS: Final = "positions are committed to the group: see enable_auto_commit and consumer.commit()"

INSTEAD: Final[Mapping[str, str]] = {
    # librdkafka
    "auto_commit_enable": "use enable_auto_commit",
    "background_event_cb": _ONLY_IN_C,
    "bootstrap_servers": _URL,
    "builtin_features": "it is read-only in librdkafka",
    "closesocket_cb": _ONLY_IN_C,
    "connect_cb": _ONLY_IN_C,
    "consume_callback_max_messages": "use max_poll_records",
    "consume_cb": "iterate over the consumer, or use group.run(handler)",
    "default_topic_conf": "pass its options directly, along with the others",
    "default_topic_config": "pass its options directly, along with the others",
    "delivery_report_only_error": "flush() reports only failures; futures report each record",
    "dr_cb": "use a callback per record: send(...).add_done_callback(...)",
    "dr_msg_cb": "use a callback per record: send(...).add_done_callback(...)",
    "enable_gapless_guarantee": "use enable_idempotence",
    "enable_auto_offset_store": "iterate over the consumer: its position never passes the current record",
    "enable_partition_eof": "use stop_at_end=True",
    "enabled_events": _ONLY_IN_C,
    "group_protocol_type": "consumer groups have only one protocol type",
    "group_remote_assignor": "use partition_assignment_strategy",
    "interceptors": "use plugin_library_paths",
    "log_cb": "use logger",
    "log_queue": "use logger",
    "message_max_bytes": "use max_request_size of producers, fetch_max_bytes of consumers",
    "metadata_broker_list": _URL,
    "msg_order_cmp": _ONLY_IN_C,
    "oauthbearer_token_refresh_cb": "use oauth_cb",
    "offset_commit_cb": "consumer.commit() raises commit errors",
    "offset_store_method": _POSITIONS,
    "offset_store_path": _POSITIONS,
    "offset_store_sync_interval_ms": _POSITIONS,
    "on_commit": "consumer.commit() raises commit errors",
    "opaque": _ONLY_IN_C,
    "open_cb": _ONLY_IN_C,
    "partitioner_cb": "use partitioner, which takes a callable",
    "produce_offset_report": "the future of each record has its offset",
    "rebalance_cb": _LISTENERS,
    "resolve_cb": _ONLY_IN_C,
    "share_acknowledgement_mode": "share groups are not supported",
    "socket_cb": _ONLY_IN_C,
    "ssl_ca": "use ssl_ca_pem",
    "ssl_certificate": "use ssl_certificate_pem",
    "ssl_certificate_verify_cb": "use ssl_ca_location or ssl_ca_pem",
    "ssl_engine_callback_data": _ONLY_IN_C,
    "ssl_key": "use ssl_key_pem",
    "sticky_partitioning_linger_ms": "use linger_ms",
    # The Java client
    "sasl_client_callback_handler_class": "use oauth_cb",
    "sasl_jaas_config": "use sasl_username and sasl_password",
    "sasl_login_callback_handler_class": "use oauth_cb",
    "ssl_keystore_certificate_chain": "use ssl_certificate_pem",
    "ssl_keystore_key": "use ssl_key_pem",
    "ssl_keystore_type": "use ssl_keystore_location for PKCS#12, ssl_certificate_location and ssl_key_location for PEM",
    "ssl_truststore_certificates": "use ssl_ca_pem",
    "ssl_truststore_location": "use ssl_ca_location, a file of PEM certificates",
    "ssl_truststore_password": "use ssl_ca_location, which needs no password",
    "ssl_truststore_type": "use ssl_ca_location, a file of PEM certificates",
    # kafka-python and aiokafka
    "sasl_oauth_token_provider": "use oauth_cb",
    "sasl_plain_password": "use sasl_password",
    "sasl_plain_username": "use sasl_username",
    "ssl_cafile": "use ssl_ca_location",
    "ssl_certfile": "use ssl_certificate_location",
    "ssl_check_hostname": "use ssl_endpoint_identification_algorithm",
    "ssl_context": "use ssl_ca_location, ssl_certificate_location and ssl_key_location",
    "ssl_crlfile": "use ssl_crl_location",
    "ssl_keyfile": "use ssl_key_location",
    "ssl_password": "use ssl_key_password",
}
"""The advice for each rejected option, keyed by its name with underscores."""
