"""Short descriptions of validation errors that omit the body's values.

A description appears in logs, dead-letter headers and RPC replies, and a value may be a secret.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, partial
from traceback import walk_tb
from typing import Any

MAX_PROBLEMS = 10
MAX_LENGTH = 500
MAX_TEXT_LENGTH = 250
MAX_PATH_LENGTH = 120
MIN_FRAGMENT_LENGTH = 4
"""Shorter strings occur by chance, so they count as a quotation only as whole words."""
INPUT_DETAILS = frozenset({"encoding_error", "error", "tag", "tz_actual"})
"""The keys of a Pydantic error's context that can contain a part of the input."""
CONTAINERS = dict, list, tuple, set, frozenset
INVALID_EMAIL = "value is not a valid email address"


def describe_pydantic(problems: list[dict[str, Any]], body: Any) -> str:
    """Describe the first entries of Pydantic's `ValidationError.errors()`, and count the rest."""
    parts: list[str] = []
    values = cache(partial(_values_of, body))
    for problem in problems[:MAX_PROBLEMS]:
        location = problem["loc"]
        # "[key]" follows a dict key that is itself the invalid value.
        names = [name for at, name in enumerate(location, 1) if location[at : at + 1] != ("[key]",)]
        path = _shorten(".".join(map(str, names)), MAX_PATH_LENGTH)
        text = _shorten(_pydantic_text(problem, values), MAX_TEXT_LENGTH)
        part = f"{path}: {text}" if path else text
        if len("; ".join([*parts, part])) > MAX_LENGTH:
            break
        parts.append(part)
    omitted = len(problems) - len(parts)
    return "; ".join(parts) + (f"; and {omitted} more" if omitted else "")


def _pydantic_text(problem: dict[str, Any], values: Callable[[], set[str]]) -> str:
    kind: str = problem["type"]
    text: str = problem["msg"]
    context = problem.get("ctx", {})
    if text.startswith(INVALID_EMAIL):
        return INVALID_EMAIL
    is_built_in = "url" in problem
    if is_built_in and kind not in {"value_error", "assertion_error"}:
        return text if INPUT_DETAILS.isdisjoint(context) else kind
    source = context.get("error", text) if is_built_in else text
    return kind if _may_quote(source, values() | _values_of(problem["input"])) else text


def describe_msgspec(error: Exception, body: Any) -> str:
    """Describe a `msgspec.ValidationError`, which reports only the first problem."""
    text, source = str(error), error.__cause__
    if source is None and error.__traceback__ and error.__traceback__.tb_next:
        source = error  # the application has raised it, so msgspec has added no path
    if source is None:
        found = re.search(r" - at (`key` in )?`\$[^`]*`\Z", text)
        path = found[0] if found else ""
        text = re.sub(r"(?s)\A(Invalid (enum )?value) .*", r"\1", text.removesuffix(path))
    else:
        path = text.removeprefix(str(source)) if text.startswith(str(source)) else ""
        text = "Invalid value" if _may_quote(source, _values_of(body)) else str(source)
    return _shorten(text, MAX_TEXT_LENGTH) + _shorten(path, MAX_PATH_LENGTH)


def _may_quote(source: object, values: set[str]) -> bool:
    """Return whether a custom validator's error or text may contain a value, or a part of one."""
    text = str(source).casefold()
    # Long texts are slow to search, and a body has bytes only in an encoded form.
    if len(text) > 2 * MAX_LENGTH or re.search(r"\bb['\"]", text):
        return True
    text += " " + text.replace(",", "")  # for thousands separators
    if any(len(value) >= MIN_FRAGMENT_LENGTH and value in text for value in values):
        return True
    # The words that the validator's source code spells out do not come from the body.
    frames = walk_tb(getattr(source, "__traceback__", None))
    literals = [each for frame, _ in frames for each in frame.f_code.co_consts if type(each) is str]
    spelled = " ".join(literals).casefold()
    joined = " ".join(values)
    return any(
        len(word) >= MIN_FRAGMENT_LENGTH or re.search(rf"\b{word}\b", joined)
        for word in set(re.findall(r"\w+", text)).difference(re.findall(r"\w+", spelled))
        if word in joined
    )


def _values_of(body: Any) -> set[str]:
    """Return the scalars in a body as case-folded strings. Keys are names, not values."""
    pending, seen, values = [body], set(), set()
    while pending:
        value = pending.pop()
        if not isinstance(value, CONTAINERS):
            values.add(str(value).strip().casefold())
        elif id(value) not in seen:  # YAML and pickle allow cycles
            seen.add(id(value))
            pending += value.values() if isinstance(value, dict) else value
    return values


def _shorten(text: str, limit: int) -> str:
    """Escape control characters, and cut out the middle of a text that exceeds `limit`."""
    if not text.isprintable():
        text = repr(text)[1:-1]
    return text if len(text) <= limit else f"{text[: limit // 2]}…{text[1 - limit // 2 :]}"
