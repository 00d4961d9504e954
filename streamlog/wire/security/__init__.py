"""Authentication and encryption for the listener: SASL, SCRAM and TLS."""
