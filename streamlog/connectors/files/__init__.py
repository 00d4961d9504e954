"""File connectors for logs, CSV, JSON Lines and Parquet, in directories and object stores."""
