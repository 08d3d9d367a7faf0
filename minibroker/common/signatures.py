"""Reads the parameters of an application's functions."""

from __future__ import annotations

from annotationlib import Format
from collections.abc import Callable
from inspect import Signature, signature


def signature_of(function: Callable[..., object], follow_wrapped: bool = True) -> Signature:
    """Return a signature without evaluating annotations, which may use undefined names."""
    return signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)
