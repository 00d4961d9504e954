"""Decode records into columns, and infer the columns of undeclared topics."""
