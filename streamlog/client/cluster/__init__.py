"""The `Cluster` class, which works on any `client.backend.Backend`.

cluster, brokers                 the public classes
connectors, event_stores, inspecting, listening, monitoring, queues, sql
                                 its mixins, one for each subject
flow, partition_states, queue_reports, owner_view
                                 the results of its methods for monitoring
registry, private, inherited     the clusters that are open in this process, also after a fork
schemas                          the options that name a remote schema registry

Its bases are `client.cluster_core` and `client.services.cluster_clients`.
"""
