"""The client API: Cluster, Topic, Partition, Producer, Consumer and ConsumerGroup."""
