"""Warns about queries, such as `dead_letters("ordres")`, that were empty because of a wrong name.

The check waits until the end of the test, because a test may poll for a queue or an exchange that
the application has yet to declare.
"""

from __future__ import annotations

from collections.abc import Mapping

from ..common.advice import caller_location, warn_at
from ..model.broker_model import BrokerModel
from ..model.vhost import VHost
from .assertions import empty_query_warning
from .negative import FindProblems, Names
from .watching.recorder import Recorder

NAME_FIELDS = ("exchange", "routing_key", "queue", "to")


class EmptyQueries:
    """The queries of one broker that returned nothing. Thread-safe."""

    def __init__(self, model: BrokerModel, recorder: Recorder) -> None:
        self._model = model
        self._recorder = recorder
        self._queries: dict[
            tuple[str, tuple[str, int], tuple[str, ...]], tuple[Mapping[str, object], FindProblems]
        ] = {}
        """The criteria and their check, by virtual host, calling line and the names in them."""

    def add(self, vhost: str, criteria: Mapping[str, object], find: FindProblems) -> None:
        """Record an empty query, if its criteria contain a name."""
        if names := tuple(each for each in map(criteria.get, NAME_FIELDS) if isinstance(each, str)):
            with self._model.lock:
                self._queries[vhost, caller_location(), names] = criteria, find

    def report(self, only_vhost: str | None = None) -> None:
        """Check and discard the queries. Call this before the history is cleared."""
        recorder = self._recorder
        with self._model.lock:
            for key in [each for each in self._queries if only_vhost in {None, each[0]}]:
                (name, line, _), (criteria, find) = key, self._queries.pop(key)
                if (vhost := self._model.vhosts.get(name)) is None:
                    continue
                problems = find(criteria, names_in(vhost, recorder), recorder.publications(name))
                if text := empty_query_warning(criteria, problems):
                    warn_at(text, line)


def names_in(vhost: VHost, recorder: Recorder) -> Names:
    """Return the exchanges and queues that have existed. Call with the broker's lock held."""
    known = {"exchange": set(vhost.exchanges), "queue": set(vhost.queues)}
    for where, kind, name in recorder.declared:
        if where == vhost.name:
            known[kind].add(name)
    known["exchange"].update(each.exchange for each in recorder.publications(vhost.name))
    for each in recorder.dead_letters(vhost.name):
        known["queue"].update([each.queue, *each.to])
    return Names(known["exchange"], known["queue"])
