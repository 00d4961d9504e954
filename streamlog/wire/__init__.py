"""A Kafka protocol server for real Kafka clients, on top of the requests in `broker/requests/api.py`."""
