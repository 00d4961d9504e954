"""Connector configuration from files and the command line."""
