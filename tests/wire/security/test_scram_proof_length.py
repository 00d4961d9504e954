"""A SCRAM proof must be exactly as long as the mechanism's digest."""

from base64 import b64decode, b64encode

import pytest

from streamlog.errors import SaslAuthenticationError
from streamlog.wire.security.scram import HASHES, INVALID_CREDENTIALS
from tests.wire.security.scram_exchange import FIRST, proof, server


@pytest.mark.parametrize("mechanism", HASHES)
@pytest.mark.parametrize("extra_bytes", [-1, 1, 32])
def test_proof_of_the_wrong_length_is_rejected(mechanism: str, extra_bytes: int) -> None:
    scram = server(mechanism)
    unproven, encoded = proof(FIRST, scram.step(FIRST), "pencil", mechanism).split(b",p=")
    valid = b64decode(encoded)
    resized = (valid + bytes(32))[: len(valid) + extra_bytes]
    with pytest.raises(SaslAuthenticationError, match=INVALID_CREDENTIALS):
        scram.step(unproven + b",p=" + b64encode(resized))
    assert scram.user is None
