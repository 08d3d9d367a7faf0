"""Times every everyday call through every interface, beside the fastest comparable peer.

`calls.py` and `interfaces.py` have the tables. Select a part with an expression, as in
`python -m bench "everyday and redis and send"`.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import shutil
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack
from functools import lru_cache, partial
from itertools import islice
from pathlib import Path
from tempfile import mkdtemp
from typing import TYPE_CHECKING, Any

import pytest

from ...conftest import DISK, RANKING, is_smoke_run, repeat
from ...harness.messages import as_dicts
from ...harness.race import Contender, Race
from ...harness.ranking import Standing, Times
from ...peers.everyday.library import Library
from .calls import CALLS, Call, Turn, result_of
from .interfaces import INTERFACES, Interface, Site

if TYPE_CHECKING:
    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

ROUNDS, FEW_ROUNDS = 5, 3
LARGE = 90_000
VARIANTS = {"small": "", "large": ", 90 kB", "deep": ", deep backlog"}
pytestmark = pytest.mark.filterwarnings("ignore")  # the peers emit warnings
_messages = as_dicts()


def new_bodies(number: int, variant: str = "small") -> list[Any]:
    """Return bodies that differ, each with a unique key."""
    bodies = [body | {"key": more["message_id"]} for body, more in islice(_messages, number)]
    if variant == "large":
        for body in bodies:
            body["note"] = (body["note"] * (LARGE // 16))[:LARGE]
    return bodies


class Session:
    """An open library, and the event loop of an asyncio one."""

    def __init__(self, library: Library, closing: ExitStack) -> None:
        self.library = library
        if library.is_async:
            self._loop = asyncio.new_event_loop()
            closing.callback(self._loop.close)
        self.call(library.open)
        closing.callback(self.call, library.close)

    def call(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Call a blocking or a coroutine function."""

        async def run() -> None:
            await result_of(function(*arguments))

        if self.library.is_async:
            self._loop.run_until_complete(run())
        else:
            _run_without_loop(run())


def _run_without_loop(coroutine: Coroutine[Any, Any, None]) -> None:
    for _ in coroutine.__await__():
        raise AssertionError("a blocking library has suspended its scenario")


class Entrant(Contender):
    """A library that runs a call's scenario, which does its own timing."""

    def __init__(self, session: Session, call: Call, name: str, bodies: Callable[[], Any]) -> None:
        super().__init__(name, bodies, 1)
        self._session, self._call = session, call
        self.times = Times(name, session.library.is_async, [], self.seconds)

    def turn(self, clock: object = None) -> None:
        turn = self.play(self.run())
        self.times.cpu.append(turn.cpu)
        self.times.wall.append(turn.wall)

    def play(self, bodies: Any) -> Turn:
        turn = Turn(self._session.library, bodies)
        self._session.call(self._call.scenario, turn, getattr(turn.library, self._call.method))
        return turn


class Arena:
    """The running servers of an interface, and its queues with a deep backlog."""

    def __init__(self, interface: Interface, site: Site) -> None:
        self._closing = site.closing
        self._libraries = interface.start(site)
        self._deep: dict[partial[Library], Session] = {}

    def session(self, make: partial[Library], backlog: int, closing: ExitStack) -> Session:
        """Open a library on a new queue, or return its session with a backlog."""
        if not backlog:
            return Session(make(), closing)
        if make not in self._deep:
            session = self._deep[make] = Session(make(), self._closing)
            session.call(session.library.fill, new_bodies(backlog))
        return self._deep[make]

    def supporting(self, call: Call, *, ours: bool) -> list[partial[Library]]:
        """Return the factories of our libraries, or of the peers, that have a call."""
        return [
            make
            for make in self._libraries
            if make.func.is_ours == ours
            and hasattr(make.func, call.method)
            and call.name in make.keywords.get("calls", call.name).split()
        ]

    def peers(self, call: Call) -> list[tuple[partial[Library], Call]]:
        """Return the peers that have the call, or else those with the nearest other call."""
        for each in (call, *map(CALLS.get, call.nearest)):
            if found := self.supporting(each, ours=False):
                return [(make, each) for make in found]
        return []


@pytest.fixture(scope="module")
def arena_of() -> Iterator[Callable[[Interface], Arena]]:
    """Yield a function that returns an interface's arena, and closes the previous one."""

    @lru_cache(maxsize=1)
    def switch(interface: Interface) -> Arena:
        closing.close()
        directory = Path(mkdtemp(prefix="everyday-", dir=DISK))
        closing.callback(shutil.rmtree, directory)
        return Arena(interface, Site(directory, closing))

    DISK.mkdir(exist_ok=True)
    logging.disable()  # `retry` needs failed jobs, and pytest would store their tracebacks
    with ExitStack() as closing:
        yield switch
    logging.disable(logging.NOTSET)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Create the rows. A smoke run tries the other variants on the first interface only."""
    is_brief = is_smoke_run(metafunc.config)
    rows = [
        pytest.param(interface, call, variant, id=f"{interface.name}-{call.name}-{variant}")
        for interface in INTERFACES
        for variant in (["small"] if is_brief and interface is not INTERFACES[0] else VARIANTS)
        for call in CALLS.values()
        if call.name in interface.calls.split() and variant in call.variants.split()
    ]
    metafunc.parametrize(("interface", "call", "variant"), rows)


def bench_everyday(  # noqa: PLR0913 -- fixtures
    benchmark: BenchmarkFixture,
    pytestconfig: pytest.Config,
    sized: Sized,
    arena_of: Callable[[Interface], Arena],
    interface: Interface,
    call: Call,
    variant: str,
) -> None:
    arena = arena_of(interface)
    units = sized(max(int(call.units * interface.scale / (5 if variant == "large" else 1)), 1))
    backlog = sized(interface.backlog) if variant == "deep" else 0
    with ExitStack() as closing:

        def enter(make: partial[Library], played: Call) -> Entrant:
            name = make.func.name + make.keywords.get("note", "")
            name += "" if played is call else f" ({played.name})"
            session = arena.session(make, backlog, closing)
            return Entrant(session, played, name, partial(new_bodies, units, variant))

        ours = [enter(make, call) for make in arena.supporting(call, ours=True)]
        peers = [enter(make, played) for make, played in arena.peers(call)]
        race = Race(call.name, *ours, *peers)
        if benchmark.enabled:
            for entrant in (*ours, *peers):
                entrant.play(new_bodies(min(units, 3), variant))
        gc.freeze()  # otherwise the collection before each turn takes most of the run
        closing.callback(gc.unfreeze)
        repeat(
            benchmark,
            race.ours.turn,
            race.get_ready,
            ROUNDS if interface.scale >= 0.5 else FEW_ROUNDS,
        )
        race.finish()
    if benchmark.enabled:
        for entrant in ours:
            client = f", {entrant.name}" if len(ours) > 1 else ""
            case = f"{interface.name}: {call.name}{client}{VARIANTS[variant]}"
            standing = Standing.of(case, entrant.times, [peer.times for peer in peers])
            pytestconfig.stash.setdefault(RANKING, []).append(standing)
            benchmark.extra_info[case] = standing.cells()
