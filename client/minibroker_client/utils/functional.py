"""Helpers for caching, lazy evaluation, retry intervals and argument handling."""

from __future__ import annotations

import random
import threading
from collections import OrderedDict, UserDict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import wraps
from itertools import count
from typing import Any

from minibroker.common.signatures import signature_of

from ..blocking.retry import retry_over_time
from .encoding import safe_repr

__all__ = [
    "LRUCache",
    "accepts_argument",
    "dictfilter",
    "fxrange",
    "fxrangemax",
    "is_list",
    "lazy",
    "maybe_evaluate",
    "maybe_list",
    "maybe_promise",
    "memoize",
    "promise",
    "reprcall",
    "reprkwargs",
    "retry_over_time",
    "shufflecycle",
]


class LRUCache(UserDict[Any, Any]):
    """A thread-safe dict of at most `limit` keys that evicts the least recently used one.

    Iteration works on a snapshot, so the cache may change meanwhile.
    """

    def __init__(self, limit: int | None = None) -> None:
        super().__init__()
        self.limit = limit
        self.mutex = threading.RLock()
        self.data: Any = OrderedDict()

    def __getitem__(self, key: Any) -> Any:
        with self.mutex:
            value = self.data[key]
            self.data.move_to_end(key)
            return value

    def __setitem__(self, key: Any, value: Any) -> None:
        with self.mutex:
            self.data[key] = value
            self.data.move_to_end(key)
            while self.limit and len(self.data) > self.limit:
                self.data.popitem(last=False)

    def _snapshot(self) -> dict[Any, Any]:
        with self.mutex:
            return dict(self.data)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._snapshot())

    def keys(self) -> Any:
        """Return a snapshot of the keys."""
        return self._snapshot().keys()

    def values(self) -> Any:
        """Return a snapshot of the values."""
        return self._snapshot().values()

    def items(self) -> Any:
        """Return a snapshot of the `(key, value)` pairs."""
        return self._snapshot().items()

    iterkeys, itervalues, iteritems = keys, values, items

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        """Remove and return the most recently used item, or the least with `last=False`."""
        with self.mutex:
            item: tuple[Any, Any] = self.data.popitem(last)
            return item

    def incr(self, key: Any, delta: int = 1) -> int:
        """Add `delta` to a counter and return the result. As in memcached, it is stored as a
        string.
        """
        with self.mutex:
            value = int(self.data[key]) + delta
            self[key] = str(value)
            return value

    def __getstate__(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name != "mutex"}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, mutex=threading.RLock())


def memoize(
    maxsize: int | None = None,
    keyfun: Callable[[tuple[Any, ...], dict[str, Any]], Hashable] | None = None,
    Cache: Callable[..., Any] = LRUCache,  # noqa: N803 -- Kombu's name
) -> Callable[[Callable[..., Any]], Any]:
    """Return a decorator that caches a function's results in an LRU cache.

    The cache key is built from the arguments, or by `keyfun(args, kwargs)`. The decorated function
    has the attributes `hits`, `misses`, `clear` and `original_func`.
    """

    def remembering(fun: Callable[..., Any]) -> Any:
        cache, nothing = Cache(limit=maxsize), object()

        @wraps(fun)
        def remembered(*args: Any, **kwargs: Any) -> Any:
            # `fun` separates positional from keyword arguments, as no argument equals it.
            key = keyfun(args, kwargs) if keyfun else (*args, fun, *sorted(kwargs.items()))
            value = cache.get(key, nothing)
            if value is nothing:
                value = cache[key] = fun(*args, **kwargs)
                counted.misses += 1
            else:
                counted.hits += 1
            return value

        def clear() -> None:
            cache.clear()
            counted.hits = counted.misses = 0

        counted: Any = remembered
        counted.hits = counted.misses = 0
        counted.clear, counted.original_func = clear, fun
        return counted

    return remembering


class lazy:  # noqa: N801 -- Kombu's name
    """A deferred call that is evaluated again each time it is called, printed or compared."""

    def __init__(self, fun: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        self._fun, self._args, self._kwargs = fun, args, kwargs

    def evaluate(self) -> Any:
        """Call the function and return its result."""
        return self._fun(*self._args, **self._kwargs)

    __call__ = evaluate

    def __str__(self) -> str:
        return str(self())

    def __repr__(self) -> str:
        return repr(self())

    def __eq__(self, other: object) -> bool:
        return bool(self() == other)

    __hash__ = None  # type: ignore[assignment]  # its result may change

    def __deepcopy__(self, memo: dict[int, Any]) -> lazy:
        return self


promise = lazy


def maybe_evaluate(value: Any) -> Any:
    """Evaluate a `lazy` value. Return any other value unchanged."""
    return value.evaluate() if isinstance(value, lazy) else value


maybe_promise = maybe_evaluate


def is_list(
    obj: Any,
    scalars: tuple[type, ...] | None = (Mapping, str),
    iters: tuple[type, ...] = (Iterable,),
) -> bool:
    """Return whether `obj` is iterable and not one of `scalars` (strings and mappings)."""
    return isinstance(obj, iters) and not isinstance(obj, scalars or ())


def maybe_list(obj: Any, scalars: tuple[type, ...] | None = (Mapping, str)) -> Any:
    """Wrap `obj` in a list, unless it is `None` or already list-like (see `is_list`)."""
    return obj if obj is None or is_list(obj, scalars) else [obj]


def dictfilter(d: Mapping[str, Any] | None = None, **kw: Any) -> dict[str, Any]:
    """Merge `d` and `kw` into a new dict, omitting `None` values."""
    return {name: value for name, value in {**(d or {}), **kw}.items() if value is not None}


def shufflecycle(it: Iterable[Any]) -> Iterator[Any]:
    """Yield randomly chosen items of `it` indefinitely."""
    items = list(it)
    while True:
        yield random.choice(items)


def fxrange(
    start: float = 1.0, stop: float | None = None, step: float = 1.0, repeatlast: bool = False
) -> Iterator[float]:
    """Yield floats from `start` to `stop` inclusive, or indefinitely if there is no `stop`.

    With `repeatlast`, repeat the last value indefinitely instead of stopping.
    """
    last = float(start)
    for number in count(float(start), step):
        if not stop or number <= stop:
            last = number
        elif not repeatlast:
            return
        yield last


def fxrangemax(
    start: float = 1.0,
    stop: float | None = None,
    step: float = 1.0,
    max: float = 100.0,  # noqa: A002 -- Kombu's name
) -> Iterator[float]:
    """Yield intervals that grow by `step` up to `stop`, until their sum reaches `max`.

    The first interval does not count toward the sum.
    """
    wait, total = float(start), 0.0
    while total < max:
        yield wait
        wait = min(wait + step, stop) if stop else wait + step
        total += wait


def reprkwargs(kwargs: Mapping[str, Any], sep: str = ", ", fmt: str = "{0}={1}") -> str:
    """Format keyword arguments as they would appear in a call, such as `a=1, b=2`."""
    return sep.join(fmt.format(name, safe_repr(value)) for name, value in kwargs.items())


def reprcall(
    name: str, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None, sep: str = ", "
) -> str:
    """Format a function call as source code, such as `name(1, b=2)`."""
    given = [*map(safe_repr, args or ()), *([reprkwargs(kwargs, sep)] if kwargs else ())]
    return f"{name}({sep.join(given)})"


def accepts_argument(func: Callable[..., Any], argument_name: str) -> bool:
    """Return whether a function has a parameter of that name that can be passed by keyword."""
    parameter = signature_of(func).parameters.get(argument_name)
    return parameter is not None and parameter.kind in {
        parameter.POSITIONAL_OR_KEYWORD,
        parameter.KEYWORD_ONLY,
    }
