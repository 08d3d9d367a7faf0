"""Helpful errors for misspelled keyword arguments and for unsupported Kombu arguments."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any

from minibroker.common.advice import did_you_mean

KOMBU_ARGUMENT_HINTS = {
    "credential_provider": "pass a function as `password` instead",
    "insist": "remove it; brokers no longer support it",
    "uri_prefix": "remove it and put the full scheme in the URL",
}


def suggest_keywords[**P](init: Callable[P, None]) -> Callable[P, None]:
    """Decorate a constructor so that an unknown keyword argument suggests the intended one.

    Python's own suggestion lacks the advice on Kombu's arguments. The wrapper adds a call, so it is
    not used on functions that run for every message.
    """

    @wraps(init)
    def checked(*args: P.args, **kwargs: P.kwargs) -> None:
        try:
            init(*args, **kwargs)
        except TypeError:
            text = _unknown_keyword_message(init, kwargs)
            if text is None:
                raise
            raise TypeError(f"{type(args[0]).__name__}() {text}") from None

    return checked


def _unknown_keyword_message(init: Callable[..., None], given: dict[str, Any]) -> str | None:
    known = inspect.signature(init).parameters
    if any(each.kind is each.VAR_KEYWORD for each in known.values()):
        return None
    for name in given:
        if name not in known:
            instead = (
                f": {KOMBU_ARGUMENT_HINTS[name]}"
                if name in KOMBU_ARGUMENT_HINTS
                else did_you_mean(name, known)
            )
            return f"got an unexpected keyword argument {name!r}{instead}"
    return None
