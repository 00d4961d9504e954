"""The single definition of the package version."""

VERSION = "0.5.1.dev1"
