"""The `Cluster` class and the objects that users reach through it.

registry                         the clusters that are open in this process
cluster, topic, brokers          the public classes, which work on any `client.backend.Backend`
clients, deferred_commits        tracking of open producers and consumers
options                          validation of topic options
derived_topics                   creation of topics for streams, SQL and connectors
arrow                            export of a topic to an Arrow table
listening, sql                   the methods of `Cluster` for the Kafka listener and for SQL
connectors                       the interface of `cluster.connectors`
locks                            named locks in the directory, for jobs that one process runs
internals                        access to a cluster's private state for the rest of the package
"""
