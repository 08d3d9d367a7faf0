"""Validation errors name fields and problems, but never the values in a body."""

from datetime import date
from enum import Enum
from typing import Annotated, Literal
from uuid import UUID

import pytest

from minibroker_client.dead_lettering.description import error_chain
from minibroker_client.exceptions import DecodeError
from minibroker_client.workers.handlers.failures import Failure
from minibroker_client.workers.messages.models import Model

msgspec = pytest.importorskip("msgspec")
pydantic = pytest.importorskip("pydantic", exc_type=ImportError)  # Wine 8 cannot load it
PydanticCustomError = pytest.importorskip("pydantic_core").PydanticCustomError

SECRET = "tr0ub4dor"
LIMIT = 10


class Invalid(msgspec.ValidationError, ValueError):
    """An error that Pydantic catches too. In an older msgspec, the base class is no ValueError."""


class Colour(Enum):
    RED = "red"


class Cat(pydantic.BaseModel, extra="forbid"):
    kind: Literal["cat"]


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]


class Bird(msgspec.Struct, tag=True, forbid_unknown_fields=True):
    pass


class Fish(msgspec.Struct, tag=True):
    pass


def model(library, kind, check=lambda _: None):
    """Return a type with one field, whose custom validator passes the field to `check`."""
    if library == "pydantic":
        field = Annotated[kind, pydantic.AfterValidator(check)]
        return pydantic.create_model("Body", field=(field, ...))
    namespace = {"__post_init__": lambda self: check(self.field)}
    return msgspec.defstruct("Body", [("field", kind)], namespace=namespace)


def reason(body_type, body):
    with pytest.raises(DecodeError) as caught:
        Model(body_type).validate(body)
    failure = Failure.of(caught.value)
    assert SECRET not in failure.full_trace
    assert list(error_chain(failure.for_logging)) == [caught.value]
    return failure.text.partition(": ")[2]


def fail(error):
    raise error


@pytest.mark.parametrize(
    ("library", "kind", "value", "expected"),
    [
        ("pydantic", int, SECRET, "field: Input should be a valid integer"),
        ("pydantic", int, SECRET.encode(), "field: Input should be a valid integer"),
        ("pydantic", list[Dog], [{"password": SECRET}], "field.0.kind: Field required"),
        ("pydantic", Colour, SECRET, "field: Input should be 'red'"),
        ("pydantic", UUID, SECRET, "field: uuid_parsing"),
        ("pydantic", date, SECRET, "field: date_"),
        ("pydantic", dict[int, int], {SECRET: 1}, "field.[key]: Input should be a valid integer"),
        ("pydantic", Annotated[Cat | Dog, pydantic.Field(discriminator="kind")], {"kind": SECRET},
         "field: union_tag_invalid"),
        ("msgspec", int, SECRET, "Expected `int`, got `str` - at `$.field`"),
        ("msgspec", Colour, SECRET, "Invalid enum value - at `$.field`"),
        ("msgspec", Literal[1], 987, "Invalid enum value - at `$.field`"),
        ("msgspec", Colour, f"\n - at `$.{SECRET}`", "Invalid enum value - at `$.field`"),
        ("msgspec", dict[Colour, int], {SECRET: 1}, "Invalid enum value - at `key` in `$.field`"),
        ("msgspec", Bird | Fish, {"type": SECRET}, "Invalid value - at `$.field.type`"),
    ],
)  # fmt: skip
def test_error_names_the_field_and_the_problem(library, kind, value, expected):
    assert reason(model(library, kind), {"field": value}).startswith(expected)


@pytest.mark.parametrize("library", ["pydantic", "msgspec"])
@pytest.mark.parametrize(
    ("kind", "value", "check"),
    [
        (str, SECRET, int),
        (str, SECRET * 1000, lambda value: fail(ValueError(value))),
        (str, SECRET, lambda value: fail(ValueError(f"{value[:4].upper()}... has expired"))),
        (str, "!@#$%", lambda value: fail(ValueError(f"weak: {value}"))),
        (str, "a\nb c", lambda value: fail(ValueError(f"weak: {value!r}"))),
        (str, SECRET, lambda value: fail(Invalid(f"x - at `$.{value}`"))),
        (str, SECRET, lambda value: fail(PydanticCustomError("value_error", "{v}", {"v": value}))),
        (int, 7, lambda value: fail(ValueError(f"{value} is odd"))),
        (float, 1234.5, lambda value: fail(ValueError(f"{value:,.2f} is too much"))),
        (list[dict[str, str]], [{"a": SECRET}], lambda value: fail(ValueError(value))),
        (bytes, "c2VjcmV0", lambda value: fail(ValueError(f"weak: {value}"))),
    ],
    ids=lambda value: str(value)[:10] if isinstance(value, str) else "",
)
def test_custom_text_that_quotes_a_value_is_omitted(library, kind, value, check):
    assert reason(list[model(library, kind, check)], [{"field": value}]) in {
        "0.field: value_error", "Invalid value - at `$[0]`", "Invalid value",
    }  # fmt: skip


@pytest.mark.parametrize("library", ["pydantic", "msgspec"])
@pytest.mark.parametrize(
    ("check", "expected"),
    [
        (lambda _: fail(ValueError("field must be greater than 0")), "must be greater than 0"),
        (lambda _: fail(ValueError(f"must be at most {LIMIT}")), "must be at most 10"),
    ],
)
def test_custom_text_without_a_value_is_kept(library, check, expected):
    body = {"field": 0, "other": [SECRET, "", "e", 100, None, "this must be done"]}
    assert expected in reason(model(library, int, check), body)


def test_details_of_an_email_address_are_omitted():
    text = "value is not a valid email address: {reason}"  # as `EmailStr` raises it
    error = PydanticCustomError("value_error", text, {"reason": "invalid characters: '$'"})
    body_type = model("pydantic", str, lambda _: fail(error))
    assert reason(body_type, {"field": "a$b"}) == "field: value is not a valid email address"


@pytest.mark.parametrize(
    ("library", "kind", "value", "end"),
    [
        ("pydantic", list[int], [SECRET] * 3000, " more"),
        ("pydantic", Cat, {"kind": "cat", "\n" * 100_000: 1}, "Extra inputs are not permitted"),
        ("pydantic", dict[str, int], {"k" * 999 + str(n): SECRET for n in range(50)}, " more"),
        ("msgspec", Colour, SECRET * 100_000, "at `$.field`"),
        ("msgspec", Bird, {"\n" * 100_000: 1}, "at `$.field`"),
    ],
    ids=["many errors", "huge key", "many huge keys", "huge value", "huge field"],
)
def test_error_is_one_short_line(library, kind, value, end):
    text = reason(model(library, kind), {"field": value})
    assert len(text) < 600
    assert "\n" not in text
    assert text.endswith(end)


def test_omitted_problems_are_counted():
    text = reason(list[Dog], [{}] * 25)
    assert text.endswith("9.kind: Field required; and 15 more")
