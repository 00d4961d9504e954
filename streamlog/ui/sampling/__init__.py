"""Sample the cluster in the background and keep an hour of history, so that pages only read the results."""
