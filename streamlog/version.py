"""The single definition of the package version."""

VERSION = "0.6.0"
