"""Broker services for clients: access control, quotas, replica selection and the listener's reads."""
