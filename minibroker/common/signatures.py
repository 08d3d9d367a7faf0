"""Reads the parameters of an application's functions."""

from __future__ import annotations

import sys
from collections.abc import Callable
from inspect import Signature, signature


def signature_of(function: Callable[..., object], follow_wrapped: bool = True) -> Signature:
    """Return a signature without evaluating annotations, which may use undefined names."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format  # noqa: PLC0415 -- new in Python 3.14

        return signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)
    return signature(function, follow_wrapped=follow_wrapped)
