"""Cluster metadata logic: the state replayed from the metadata log, and the controller's decisions."""
