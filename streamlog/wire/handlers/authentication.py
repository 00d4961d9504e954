"""Handlers for SaslHandshake and SaslAuthenticate."""

from streamlog.errors import AuthenticationError, IllegalSaslStateError, SaslAuthenticationError
from streamlog.runtime import WARNING, Logger
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.protocol.codec import Message
from streamlog.wire.security.sasl import SASL_AUTHENTICATE
from streamlog.wire.security.security import FAILED_AUTHENTICATION_DELAY_MS
lazy from streamlog.broker.broker import Broker
lazy from streamlog.wire.server.connection import Connection

_LOGGER = Logger()


class BareToken(Exchange):
    """A SASL exchange of raw tokens, without Kafka headers. A failure closes the connection."""

    __slots__ = ()

    def __init__(self, connection: Connection, broker: Broker, token: memoryview) -> None:
        super().__init__(connection, broker, SASL_AUTHENTICATE, 0, 0, None, {"auth_bytes": token})

    def answer(self, message: Message | None) -> None:
        assert message is not None
        if message["error_code"]:
            return self.drop("authentication failed")
        token = message["auth_bytes"]
        self.buffers = [len(token).to_bytes(4, "big") + token]
        self.is_answered = True
        return self.listener.schedule_responses(self.connection)


def sasl_handshake(exchange: Exchange) -> Message:
    """Handle SaslHandshake v0-1.

    Selects the mechanism and lists the enabled ones. A listener without users offers none.

    Versions: a v0 handshake is followed by raw tokens, a v1 handshake by SaslAuthenticate requests (KIP-152).
    """
    authentication = exchange.connection.authentication
    if authentication is None:
        return {"error_code": IllegalSaslStateError.code, "mechanisms": []}
    try:
        authentication.choose(exchange.message["mechanism"], is_bare=exchange.version == 0)
    except AuthenticationError as error:
        offered = [] if isinstance(error, IllegalSaslStateError) else authentication.mechanisms
        return {"error_code": error.code, "mechanisms": offered}
    return {"error_code": 0, "mechanisms": authentication.mechanisms}


def sasl_authenticate(exchange: Exchange) -> Message | None:
    """Handle SaslAuthenticate v0-2.

    Processes one token. If authentication fails, the error is sent after a delay and the connection is
    closed.

    Versions: v1 adds the session lifetime (0 means unlimited), and v2 is flexible.
    """
    connection = exchange.connection
    authentication = connection.authentication
    if authentication is None:
        return _error_response(
            IllegalSaslStateError("SASL is disabled because this listener has no users; connect without SASL")
        )
    try:
        token = authentication.step(bytes(exchange.message["auth_bytes"]))
    except SaslAuthenticationError as error:
        rejection = _error_response(error)
        _LOGGER.log(WARNING, "%r failed to authenticate: %s", connection, error)
        reactor = connection.listener.reactor

        def reject() -> None:
            exchange.answer(rejection)
            # Close in the reactor's next round, after the response has been sent.
            reactor.soon(lambda: connection.close("authentication failed"))

        def pause() -> None:
            reactor.later(FAILED_AUTHENTICATION_DELAY_MS, reject)

        reactor.soon(pause)
        return None
    except AuthenticationError as error:
        return _error_response(error)
    if authentication.is_done:
        connection.trust()
    return {"error_code": 0, "error_message": "", "auth_bytes": token}


def _error_response(error: AuthenticationError) -> Message:
    return {"error_code": error.code, "error_message": str(error), "auth_bytes": b""}
