"""Conversion and validation of typed bodies."""

import pickle
import subprocess
import sys
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID

import pytest

from minibroker_client.exceptions import DecodeError, EncodeError
from minibroker_client.serialization import dumps, loads, register_type, registry, typed_json
from minibroker_client.workers.messages.models import Model, to_plain

msgspec = pytest.importorskip("msgspec")
pydantic = pytest.importorskip("pydantic", exc_type=ImportError)  # Wine 8 cannot load it
Field = pydantic.Field


class Colour(Enum):
    RED = "red"


@dataclass(frozen=True)
class Item:
    count: int


@dataclass
class Upload:
    path: Path


@dataclass
class Tree:
    children: list[Tree]


@dataclass
class Renamed:
    count: Annotated[int, Field(alias="Count")] = 0


class Created(msgspec.Struct, tag=True, rename="camel"):
    order_id: int


class Deleted(Created):
    pass


class Aliased(pydantic.BaseModel, extra="forbid"):
    both: int = Field(0, alias="Both")
    read: int = Field(0, validation_alias=pydantic.AliasChoices("Read", "R"))
    written: int = Field(0, serialization_alias="Written")

    @pydantic.computed_field
    def total(self) -> int:
        return self.both + self.read


class Money:
    def __init__(self, cents):
        self.cents = cents


ALIASED = Aliased(Both=1, Read=2, written=3)
Nested = pydantic.RootModel[dict[str, list[Aliased]]]
FIELDS = {
    "count": (int, 1),
    "at": (datetime, datetime(2026, 1, 2, 3, 4, 5, 6, UTC)),
    "day": (date, date(2026, 1, 2)),
    "wait": (timedelta, -timedelta(1, 2, 3)),
    "id": (UUID, UUID(int=7)),
    "price": (Decimal, Decimal("1.10")),
    "limit": (float, float("inf")),
    "data": (bytes, b"\xff\x00"),
    "colour": (Colour, Colour.RED),
    "pair": (tuple[int, str], (1, "a")),
    "tags": (set[str], {"a"}),
    "items": (dict[int, Item], {1: Item(2)}),
}
TYPES = {name: kind for name, (kind, _) in FIELDS.items()}
VALUES = {name: value for name, (_, value) in FIELDS.items()}
STRICT = ["dataclass", "dataclass without msgspec", "struct", "strict model"]


@pytest.fixture(params=[*STRICT, "model", "pydantic dataclass"])
def define(request, monkeypatch):
    """Return a function that defines a class with the given fields."""
    style = request.param
    config = {"strict": style == "strict model", "arbitrary_types_allowed": True}
    if style == "dataclass without msgspec":
        monkeypatch.setitem(sys.modules, "msgspec", None)

    def define(**types):
        if style == "struct":
            return msgspec.defstruct("Order", list(types.items()))
        if style.endswith("model"):
            required = {name: (kind, ...) for name, kind in types.items()}
            return pydantic.create_model("Order", __config__=config, **required)
        kind = make_dataclass("Order", types.items())
        return pydantic.dataclasses.dataclass(kind, config=config) if "pydantic" in style else kind

    return define


@pytest.fixture
def own_types(monkeypatch):
    monkeypatch.setattr(typed_json, "_types", dict(typed_json._types))
    monkeypatch.setattr(typed_json, "_markers", dict(typed_json._markers))


def transfer(value, serializer="json"):
    content_type, encoding, body = dumps(to_plain(value, serializer), serializer)
    return loads(body, content_type, encoding, force=True)


@pytest.mark.parametrize("serializer", ["json", "msgpack", "yaml"])
@pytest.mark.parametrize("data", [b"text", b"\xff\x00"])
def test_fields_round_trip(define, serializer, data):
    kind = define(**TYPES)
    order = kind(**VALUES | {"data": data})
    assert Model(kind).validate(transfer(order, serializer)) == order


def test_kombu_type_markers_are_accepted(define):
    kind = define(**TYPES)
    order = kind(**VALUES)
    marked = {name: VALUES[name] for name in ("at", "day", "id", "price", "data")}
    assert Model(kind).validate(transfer(transfer(order) | marked)) == order


@pytest.mark.parametrize("define", STRICT, indirect=True)
@pytest.mark.parametrize("data", [b"text", b"\xff\x00"])
def test_strict_type_rejects_a_numeric_string(define, data):
    kind = define(**TYPES)
    with pytest.raises(DecodeError, match=r"(?s)not a valid Order: .*count"):
        Model(kind).validate(transfer(kind(**VALUES | {"data": data})) | {"count": "1"})


@pytest.mark.parametrize("serializer", ["json", "msgpack", "pickle"])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (list[Created | Deleted | None], [Deleted(1), Created(2), None]),
        (list[Item | Upload], [Upload(Path("a")), Item(1)]),
        (dict[UUID, tuple[Aliased, Item]], {UUID(int=1): (ALIASED, Item(1))}),
        (set[Item], {Item(1)}),
        (Upload, Upload(Path("a"))),
        (Renamed, Renamed(1)),
        (Tree, Tree([Tree([])])),
        (Nested, Nested({"a": [ALIASED]})),
        (dict[str, Any], {"a": [1]}),
    ],
)
def test_containers_unions_and_aliases_round_trip(kind, value, serializer):
    model = pickle.loads(pickle.dumps(Model(kind)))
    assert model.validate(transfer(value, serializer)) == value


@pytest.mark.parametrize(
    "field",
    [(Annotated[int, Field(gt=0)],), (Annotated[int, msgspec.Meta(gt=0)],), (int, Field(gt=0))],
)
def test_constraint_in_a_dataclass_selects_its_library(field):
    with pytest.raises(DecodeError, match="count"):
        Model(list[make_dataclass("Order", [("count", *field)])]).validate([{"count": 0}])


@pytest.mark.parametrize(
    "kind",
    [Money, "Item", Item(1), [Item], Created | Aliased, make_dataclass("A", [("b", "Missing")])],
)
def test_unsupported_type_is_rejected_before_the_first_body(kind):
    with pytest.raises(TypeError):
        Model(kind)


def test_dataclass_needs_a_library_only_for_validation(monkeypatch):
    for name in ("msgspec", "pydantic", "pydantic_core"):
        monkeypatch.setitem(sys.modules, name, None)
    assert to_plain(Item(1), None) == {"count": 1}
    with pytest.raises(ImportError, match="requires msgspec or Pydantic"):
        Model(Item)


def test_registered_dataclass_keeps_its_marker(own_types):
    register_type(Item, "item", lambda item: item.count, Item)
    assert transfer([Item(1)]) == [Item(1)]
    assert Model(Item).validate(transfer(Item(1))) == Item(1)


@pytest.mark.parametrize("define", ["dataclass", "struct", "model", "strict model"], indirect=True)
def test_registered_type_can_be_a_field(define, own_types):
    register_type(Money, "money", lambda money: money.cents, Money)
    kind = define(price=Money, id=UUID)
    assert Model(kind).validate(transfer(kind(price=Money(5), id=UUID(int=1)))).price.cents == 5


def test_custom_serializer_receives_the_model(monkeypatch):
    monkeypatch.setattr(registry._encoders["json"], "encoder", msgspec.json.encode)
    assert to_plain(Item(1), None) == Item(1)


@pytest.mark.parametrize("value", [{"a": (1,)}, {1: [VALUES["at"]]}, {1}, Money(1), Item])
def test_body_without_models_is_unchanged(value):
    assert to_plain(value, None) is value


@pytest.mark.parametrize("define", ["dataclass", "model"], indirect=True)
def test_secret_is_not_sent_as_asterisks(define):
    with pytest.raises(EncodeError, match="asterisks"):
        transfer(define(key=pydantic.SecretStr)(key=pydantic.SecretStr("a")))


def test_circular_model_is_an_encode_error():
    tree = Tree([])
    tree.children.append(tree)
    with pytest.raises(EncodeError):
        transfer(tree)


@pytest.mark.integration
def test_libraries_are_not_imported_for_plain_bodies():
    program = """
import sys
from minibroker_client.workers.messages.models import to_plain
to_plain([object()], None)
assert not {"msgspec", "pydantic"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
