"""The single definition of the package version."""

VERSION = "0.3.1.dev1"
