"""In which order a connection tries its URLs."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import cycle


def shuffled(urls: list[str]) -> Iterator[str]:
    """The URLs in a new random order on each round, for ever."""
    urls = list(urls)
    while True:
        random.shuffle(urls)
        yield from urls


FAILOVER_STRATEGIES: dict[str, Callable[[list[str]], Iterator[str]]] = {
    "round-robin": cycle,
    "shuffle": shuffled,
}


def register_failover_strategy(name: str, strategy: Callable[[list[str]], Iterator[str]]) -> None:
    """Let connections use a strategy by its name, in place of any that has that name.

    A strategy takes the list of URLs and returns an endless iterator of those to be tried.
    """
    FAILOVER_STRATEGIES[name] = strategy
