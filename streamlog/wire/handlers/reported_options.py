"""Options reported to Kafka clients that `streamlog.config` lacks, or whose value the listener overrides.

Kafka's options for segments and tiered storage have no effect in streamlog. They are still accepted and
stored, so that a program reads back the values it set. Unset options report Kafka's defaults. Brokers also
report the settings of their listener.
"""

from typing import Final

import msgspec

lazy from streamlog.wire.handlers.exchange import Exchange


class ReportedOption(msgspec.Struct, frozen=True):
    """A reported option. `dotted` is its Kafka name, and `type` is a type name from `streamlog.config`."""

    dotted: str
    type: str = "str"
    default: str | None = None
    doc: str = "Accepted for compatibility with Kafka, but has no effect."


TOPIC_OPTIONS: Final = (
    ReportedOption("compression.gzip.level", "int", "-1"),
    ReportedOption("compression.lz4.level", "int", "9"),
    ReportedOption("compression.zstd.level", "int", "3"),
    ReportedOption("errors.deadletterqueue.group.enable", "bool", "false"),
    ReportedOption("file.delete.delay.ms", "int", "60000"),
    ReportedOption("follower.replication.throttled.replicas", "list", ""),
    ReportedOption("index.interval.bytes", "int", "4096"),
    ReportedOption("leader.replication.throttled.replicas", "list", ""),
    ReportedOption("local.retention.bytes", "int", "-2"),
    ReportedOption("local.retention.ms", "int", "-2"),
    ReportedOption("max.decompressed.message.bytes", "int", "2147483639"),
    ReportedOption("preallocate", "bool", "false"),
    ReportedOption("remote.copy.lag.bytes", "int", "-1"),
    ReportedOption("remote.copy.lag.ms", "int", "0"),
    ReportedOption("remote.log.copy.disable", "bool", "false"),
    ReportedOption("remote.log.delete.on.disable", "bool", "false"),
    ReportedOption("remote.storage.enable", "bool", "false"),
    ReportedOption("segment.bytes", "int", "1073741824"),
    ReportedOption("segment.index.bytes", "int", "10485760"),
    ReportedOption("segment.jitter.ms", "int", "0"),
    ReportedOption("segment.ms", "int", "604800000"),
)
"""Kafka 4 topic options. Options of older versions are reported as strings, and only if they are set."""

AUTO_CREATE: Final = "auto.create.topics.enable"
LISTENER_OPTIONS: Final = (
    ReportedOption("advertised.listeners", "list", doc="The address that this broker advertises to clients."),
    ReportedOption("listeners", "list", doc="The address that this broker listens on."),
    ReportedOption("node.id", "int", doc="The broker's id."),
)


def listener_values(exchange: Exchange) -> dict[str, str]:
    """Return the listener's settings for the queried broker, which take precedence over the cluster's."""
    endpoint, protocol = exchange.connection.endpoint, exchange.listener.security.protocol
    advertised = endpoint.host_for(exchange.connection)
    return {
        AUTO_CREATE: "true" if exchange.listener.options.auto_create_topics else "false",
        "advertised.listeners": f"{protocol}://{endpoint.address_at(advertised)}",
        "listeners": f"{protocol}://{endpoint.address}",
        "node.id": str(endpoint.broker_id),
    }
