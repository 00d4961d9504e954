"""The message schemas of the Kafka protocol, and their encoders and decoders."""
