import random
from pathlib import Path

import pytest

from streamlog.cluster.remote_clients.access_control import ScramCredential
from streamlog.errors import ConfigError
from streamlog.wire.security.scram import salted
from streamlog.wire.security.users import Users, read_users

SALTED = salted("secret", "SCRAM-SHA-256", b"salt").text()


def users(**secrets: str) -> Users:
    return Users(secrets, random.Random(1))


@pytest.mark.parametrize("secret", ["secret", SALTED])
def test_only_the_correct_password_is_accepted(secret: str) -> None:
    known = users(alice=secret)
    assert known.accepts("alice", "secret")
    for name, password in (("alice", "Secret"), ("alice", ""), ("bob", "secret"), ("bob", ""), ("", "")):
        assert not known.accepts(name, password)
    assert not known.accepts("bob", known._key.hex())  # the dummy password for unknown users is rejected too
    assert known.find("alice", "SCRAM-SHA-256") == salted(
        "secret", "SCRAM-SHA-256", *known.salt_of("alice", "SCRAM-SHA-256")
    )


@pytest.mark.parametrize("secret", ["secret", SALTED])
def test_unknown_user_gets_a_challenge_like_a_known_user(secret: str) -> None:
    known = users(alice=secret)
    for name in ("alice", "bob"):
        for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
            salt, iterations = known.salt_of(name, mechanism)
            assert (salt, iterations) == known.salt_of(name, mechanism)
            assert iterations == 4096
            assert known.find(name, mechanism).stored_key
    assert known.salt_of("bob", "SCRAM-SHA-256") != known.salt_of("eve", "SCRAM-SHA-256")
    assert known.find("bob", "SCRAM-SHA-256") != known.find("alice", "SCRAM-SHA-256")


def test_stored_credentials_take_precedence_over_listener_users() -> None:
    kept = {}
    known = Users({"alice": "secret"}, random.Random(1), lambda: kept)
    for user in ("alice", "bob"):
        one = salted("newer", "SCRAM-SHA-512", b"salt", 5_000)
        kept[user, one.mechanism] = ScramCredential(
            user, one.mechanism, one.iterations, one.salt, one.stored_key, one.server_key
        )
        assert known.accepts(user, "newer")
        assert not known.accepts(user, "secret")
        assert known.salt_of(user, one.mechanism) == (b"salt", 5_000)
        assert known.find(user, one.mechanism) == one
        other = "SCRAM-SHA-256"  # without a credential, the user is treated as unknown
        assert known.find(user, other) != salted("newer", other, *known.salt_of(user, other))
    kept.clear()
    assert known.accepts("alice", "secret")
    assert not known.accepts("bob", "newer")


def test_only_usable_mechanisms_are_offered() -> None:
    assert users(alice="x").mechanisms == ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert users(alice=SALTED).mechanisms == ["PLAIN", "SCRAM-SHA-256"]


def test_secrets_do_not_appear_in_reprs_or_errors() -> None:
    assert "secret" not in repr(users(alice="secret"))
    with pytest.raises(ConfigError) as caught:
        users(alice="top\0secret")
    assert "top" not in str(caught.value) + repr(caught.value.facts)


def test_users_file_is_parsed_and_validated(tmp_path: Path) -> None:
    path = tmp_path / "users"
    path.write_text(f"# who may write\nalice:se:cret\n\nbob:{SALTED}\n")
    path.chmod(0o640)
    with pytest.raises(ConfigError, match="chmod 600"):
        read_users(str(path))
    path.chmod(0o600)
    assert read_users(str(path)) == {"alice": "se:cret", "bob": SALTED}
    for wrong in ("alice", "alice:", ":secret", "alice:x\nalice:y"):
        path.write_text(wrong)
        with pytest.raises(ConfigError, match=r"line \d") as caught:
            read_users(str(path))
        assert "secret" not in str(caught.value).replace("name:secret", "")
    with pytest.raises(ConfigError, match="cannot read the users file"):
        read_users(str(tmp_path / "nowhere"))
