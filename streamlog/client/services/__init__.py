"""The functions of an open cluster that the rest of the package uses, and that are not public.

cluster_clients                  the base of `Cluster` that creates clients and topics
open_clients, deferred_commits   tracking of open producers and consumers
internals                        access to a cluster's private state, for other packages
queue_names, queue_topics        the share groups and their topics
topic_options, derived_topics    validation of topic options; creation of topics for streams, SQL and connectors
record_sizes, letters            writing dead letters, and the limit on a record's size
conflict_lines                   the order in which `transact` and `update` try again after a conflict
flow_registry, offset_history    the stored facts about components and their committed offsets
staleness, timelines             whether a directory or topic was replaced or restored
locks, moving                    named locks; the interface through which a mirror moves state
schema_presence, sql_exports     checks that avoid loading the schema registry and SQL
"""
