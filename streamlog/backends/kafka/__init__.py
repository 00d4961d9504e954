"""The backend for a real Apache Kafka cluster, used by `streamlog.connect("kafka://host:9092")`.

The client classes (Cluster, Topic, Partition, Consumer, ConsumerGroup and the handlers) are reused, unchanged
or with a few methods overridden. These modules replace the embedded broker below them:

    connection                         topics, offsets and groups, through Kafka's admin API
    producer, consumer, transactions   the hot paths, through librdkafka (confluent-kafka)
    share_*                            job queues, through its share consumer and `direct_requests`

Operations that a Kafka client cannot perform, such as fault injection, backups and access to the raw log,
raise UnsupportedOperationError.
"""
