"""Kafka's requests and responses as plain values, and the requests that brokers send to each other."""
