"""Wraps functions of other libraries, and restores each when its last holder has released it.

There are no locks, because a signal, garbage collection or fork can interrupt a thread here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from typing import Any

type Function = Callable[..., Any]
type Wrap = Callable[[Function], Function]
"""Creates the wrapper of a function. It must use `functools.wraps`."""
type Patch = tuple[Any, str, Wrap]
"""An object, the name of its function, and the wrapper for that function."""


@dataclass(slots=True, eq=False)
class _Applied:
    owner: Any
    name: str
    wrap: Wrap
    real: Function | None
    """The replaced function, or `None` if the owner had inherited it."""
    wrapper: Function


_applied: list[_Applied] = []
"""The undo stack."""
_required: dict[object, set[Wrap]] = {}
_lingering: dict[object, Callable[[], bool]] = {}
"""The released holders, each with a function that returns whether it still needs its patches."""


def install(holder: object, patches: Iterable[Patch]) -> None:
    """Apply the patches that are not in place yet, and keep all of them until `release(holder)`."""
    required = _required.setdefault(holder, set())
    for owner, name, wrap in patches:
        required.add(wrap)
        real = getattr(owner, name)
        # `functools.wraps` copies this record, so it is also found below other libraries' wrappers.
        earlier = getattr(real, "__dict__", {}).get("minibroker_wrappers", ())
        if wrap not in earlier:
            wrapper: Any = wrap(real)
            wrapper.minibroker_wrappers = (*earlier, wrap)
            own = real if name in vars(owner) else None
            setattr(owner, name, wrapper)
            _applied.append(_Applied(owner, name, wrap, own, wrapper))


def release(holder: object, is_needed: Callable[[], bool] = bool) -> None:
    """Undo the patches that no other holder requires.

    If `is_needed` returns true, the holder's patches stay, and each later call checks it again. A
    wrapper below another one also stays until a later call, and only passes its calls on.
    """
    _lingering[holder] = is_needed
    for each, check in list(_lingering.items()):
        if not check():
            _lingering.pop(each, None)
            _required.pop(each, None)
    for patch in _applied[::-1]:
        is_outermost = vars(patch.owner).get(patch.name) is patch.wrapper
        if is_outermost and not any(patch.wrap in each for each in list(_required.values())):
            _undo(patch)


def _undo(patch: _Applied) -> None:
    with suppress(ValueError):  # another thread is undoing it
        _applied.remove(patch)
        if patch.real is None:
            delattr(patch.owner, patch.name)
        else:
            setattr(patch.owner, patch.name, patch.real)


def uvloop_class() -> type | None:
    """Return the class of uvloop's event loop, or `None` if uvloop is not installed."""
    return None if find_spec("uvloop") is None else import_module("uvloop").Loop
