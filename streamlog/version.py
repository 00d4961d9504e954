"""The single definition of the package version."""

VERSION = "0.2.1.dev2"
