"""Law 3, for default factories: what they read from the environment or a file is never stored."""

import dataclasses
import os
from base64 import b64encode
from pathlib import Path
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pydantic
import pytest

from streamlog.client.services.flow_registry import latest_values
from streamlog.errors import TopicAlreadyExistsError
from streamlog.values import defaults
from tests.laws.cells import cells
from tests.laws.factories import KINDS, dataclass

SELECTED_ON_KAFKA = []
SECRET = "s3cr3t-value"
ENVIRONMENT = os.environ
SETTINGS = SimpleNamespace(owner="ops", file=Path("token"))


class Vault:
    file = Path("token")
    prefix = "ops"

    def _load(self):
        return self.file.read_text()

    def token(self):
        return self._load()

    def name(self):
        return self.prefix.upper()


class Loaded(pydantic.BaseModel):
    """Settings that load themselves, like those of pydantic-settings."""

    token: str

    def __init__(self):
        super().__init__(token=os.environ["TOKEN"])


def opened():
    with Path("token").open() as file:
        return file.read()


VAULT = Vault()
EXTERNAL = {
    "environ_get": (str, lambda: os.environ.get("TOKEN")),
    "environ_item": (str, lambda: os.environ["TOKEN"]),
    "getenv": (str, lambda: os.getenv("TOKEN", "")),
    "alias": (list[str], lambda: ENVIRONMENT.get("TOKEN").split()),
    "read_bytes": (bytes, lambda: Path("token").read_bytes()),
    "open": (str, opened),
    "path_in_settings": (str, lambda: SETTINGS.file.read_bytes().decode()),
    "method": (str, lambda: VAULT.token()),
    "constructor": (str, lambda: Loaded().token),
}
CONSTANT = {
    "settings": lambda: SETTINGS.owner,
    "pure_method": lambda: VAULT.name(),
    "dict_get": lambda: {"a": "b"}.get("a"),
    "path_text": lambda: (Path("/srv") / SETTINGS.owner).with_suffix(".log").name,
    "zone": lambda: ZoneInfo("Asia/Kathmandu").key,
}


@pytest.fixture(autouse=True)
def secrets(cluster, monkeypatch):
    monkeypatch.setenv("TOKEN", SECRET)
    Path("token").write_text(SECRET)


def declare(cluster, cls, **options):
    return cluster.declare_topic("items", value=cls, partitions=2, **options)


def write_old_record(cluster, kind):
    cls = kind({"id": int})
    declare(cluster, cls).write(cls(id=1))


def is_stored(cluster, text):
    data = b"".join(filter(None, latest_values(cluster).values()))
    return text.encode() in data or b64encode(text.encode()) in data


@cells(kind=KINDS, field=EXTERNAL, is_nested={"top": False, "nested": True}, sample=20)
def test_external_default_is_not_stored(cluster, kind, field, is_nested):
    inner = dataclass({}, token=field)
    declare(cluster, kind({"id": int}, token=(inner, inner) if is_nested else field))
    assert is_stored(cluster, "token")
    assert not is_stored(cluster, SECRET)


@cells(kind=KINDS, field=EXTERNAL)
def test_default_that_sql_lacks_is_rejected(cluster, kind, field):
    write_old_record(cluster, kind)
    cls = kind({"id": int}, token=field)
    with pytest.raises(
        TopicAlreadyExistsError, match=r"'token'.*none in SQL.*constant default, such as None"
    ):
        declare(cluster, cls)
    optional = field[0] | None
    # Pydantic stores bytes as text and the other kinds as base64, so a model must remain a model.
    if hasattr(cls, "model_fields"):
        remedy = pydantic.create_model("Item", id=(int, ...), token=(optional, None))
    else:
        remedy = dataclasses.make_dataclass("Item", [("id", int), ("token", optional, None)])
    topic = declare(cluster, remedy)
    assert [record.value.token for record in topic.read()] == [
        cluster.sql("SELECT token FROM items")[0].token
    ]


@cells(kind=KINDS, factory=CONSTANT)
def test_constant_default_applies_in_sql(cluster, kind, factory):
    write_old_record(cluster, kind)
    declare(cluster, kind({"id": int}, token=(str, factory)))
    assert cluster.sql("SELECT token FROM items")[0].token == factory()


@cells(kind=KINDS)
def test_stored_default_applies_until_it_is_replaced(cluster, monkeypatch, kind):
    write_old_record(cluster, kind)
    cls = kind({"id": int}, token=EXTERNAL["getenv"])
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(defaults, "observed_call", lambda factory: (factory(), False))
        declare(cluster, cls)
    records = dict(latest_values(cluster))
    monkeypatch.setenv("TOKEN", "rotated")
    declare(cluster, cls)
    assert latest_values(cluster) == records
    assert cluster.sql("SELECT token FROM items")[0].token == SECRET
    assert not is_stored(cluster, "rotated")
    declare(cluster, cls, replace=True)
    assert not is_stored(cluster, SECRET)
