"""Kafka's authentication and authorization errors. Import them from `streamlog.errors`.

    AuthenticationError   SaslAuthenticationError 58, UnsupportedSaslMechanismError 33,
                          IllegalSaslStateError 34
    AuthorizationError    TopicAuthorizationError 29, GroupAuthorizationError 30,
                          ClusterAuthorizationError 31, TransactionalIdAuthorizationError 53
    managing ACLs         SecurityDisabledError 54
    managing credentials  UnacceptableCredentialError 93, DuplicateResourceError 92

In-process clients are neither authenticated nor authorized. These errors are received from Kafka clusters, or
sent to Kafka clients by a listener.

Source: Kafka's Errors.java.
"""

from streamlog.errors.protocol import StreamlogError


class AuthenticationError(StreamlogError, PermissionError):
    """The broker rejected the client's identity, or the client does not trust the broker's certificate."""


class SaslAuthenticationError(AuthenticationError, code=58):
    """The broker rejected the user name, password or token."""


class UnsupportedSaslMechanismError(AuthenticationError, code=33):
    """The broker does not support this `sasl.mechanism`."""


class IllegalSaslStateError(AuthenticationError, code=34):
    """The client sent a request before authenticating, or a SASL token after authenticating."""


class AuthorizationError(StreamlogError, PermissionError):
    """The broker's ACLs do not allow this client to perform the operation."""


class TopicAuthorizationError(AuthorizationError, code=29):
    """No ACL allows this user to perform the operation on the topic."""

    topic: str | None = None


class GroupAuthorizationError(AuthorizationError, code=30):
    """No ACL allows this user to access the group."""

    group_id: str | None = None


class ClusterAuthorizationError(AuthorizationError, code=31):
    """No ACL allows this user to perform the operation on the cluster."""


class TransactionalIdAuthorizationError(AuthorizationError, code=53):
    """No ACL allows this user to use the `transactional_id`."""


class SecurityDisabledError(StreamlogError, code=54):
    """ACLs are not available, because the listener has no users and allows all clients full access."""


class DuplicateResourceError(StreamlogError, ValueError, code=92):
    """The request contains the same credential or user twice."""


class UnacceptableCredentialError(StreamlogError, ValueError, code=93):
    """The credentials are malformed or too weak."""
