"""Redact passwords from status output, error messages and logs."""

from streamlog.errors.redacting import describe_error, hide, without_passwords

__all__ = ["describe_error", "hide", "without_passwords"]
