"""Implementations of the protocols in `streamlog.client`: for local brokers and for Apache Kafka."""
