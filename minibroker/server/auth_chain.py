"""Applies a chain of authentication backends to one client: its login, then its permissions.

Checks run under the broker's lock, so they cannot wait for a service. A check whose answer is
unknown raises `AnswerPending` before its operation has any effect. The caller fetches the answer
without the lock, and repeats the operation; see `ServerConnection.wait_for`.

Source: RabbitMQ documentation, "Access Control", section "Combining Backends".
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from urllib.parse import urlencode

from ..core.broker import CoreBroker
from ..errors import NotAllowed
from ..model.access import CACHE_SIZE, MAX_CACHED_KEY, Access, AnswerPending, ResourceKind, Verb
from ..model.users import DIRECTORY_USER, Tags, failure_reason
from .http_auth import Answer, HttpAuth
from .settings import Backend, Chain

MAX_THREADS = 64
"""Maximum number of requests that the clients of all servers have in progress."""
IDLE_TIME = 1000
"""Milliseconds without a check after which a connection asks again, as an idle RabbitMQ channel."""

type Check = tuple[Verb, str, str, str | None]
"""A permission, the kind of resource, its name and, for a topic, the routing key."""


class ChainLogin:
    """One client's login through a chain of backends. Not thread-safe.

    With `may_block`, a thread that does not hold the broker's lock waits for the service.
    """

    def __init__(self, broker: CoreBroker, chain: Chain, ip: str, may_block: bool = False) -> None:
        self.broker = broker
        self._chain = chain
        self._ip = ip
        self._may_block = may_block
        self.name = ""
        self.tags: frozenset[str] = frozenset()
        self.is_internal = False
        """Whether the broker's own users have authenticated the client."""
        self._authorizer: Backend = "internal"
        self.answers: dict[tuple[HttpAuth, str, str], Answer] = {}
        """The answers for the operation that is being repeated. The caller clears them after it."""

    def log_in(self, name: str, password: bytes | None, context: Mapping[str, str]) -> str | None:
        """Try each backend in turn, and return the reasons if none accepts the user.

        `password` is `None` if the client needs none. `context` has further parameters for a
        service. Raises `AnswerPending`.
        """
        if name in {"", DIRECTORY_USER}:
            return "invalid user name"
        reasons = []
        for entry in self._chain:
            authenticator, authorizer = entry if isinstance(entry, tuple) else (entry, entry)
            answer = self._verify(authenticator, name, password, context)
            if answer.is_allowed and authorizer != authenticator:
                is_internal = authorizer == "internal"
                second = self._verify(authorizer, name, None if is_internal else password, context)
                answer = second._replace(tags=answer.tags + (second.tags if is_internal else ()))
            if not answer.is_allowed:
                reasons.append(answer.error or "denied by the HTTP service")
            elif self.broker.users.refuses(name):
                return "refused by an injected fault"
            else:
                self.name, self.tags, self._authorizer = name, Tags(answer.tags), authorizer
                self.is_internal = authenticator == "internal"
                return None
        return "; ".join(reasons)

    def _verify(
        self, backend: Backend, name: str, password: bytes | None, context: Mapping[str, str]
    ) -> Answer:
        if isinstance(backend, HttpAuth):
            secret = {} if password is None else {"password": password}
            answer = self._answer(backend, "user", {"username": name, **secret, **context})
            return answer._replace(error=answer.error and f"HTTP service: {answer.error}")
        users = self.broker.users
        with self.broker._model.lock:
            if users.exists(name) if password is None else users.has_password(name, password):
                return Answer(True, tuple(users.tags_of(name)))
            return Answer(False, error=failure_reason(users, name))

    def access(self, vhost: str, client_id: str | None = None) -> Access:
        """Return the user's checks for a virtual host. Raises `NotAllowed` or `AnswerPending`."""
        users, answer = self.broker.users, Answer(False)
        if isinstance(self._authorizer, HttpAuth):
            client = {} if client_id is None else {"client_id": client_id}
            answer = self.ask("vhost", {"vhost": vhost, "ip": self._ip, **client})
            if answer.is_allowed:
                return ServiceAccess(self, vhost, client_id)
        elif users.exists(self.name):  # a broker without users would admit any name
            return users.access(self.name, vhost, self.broker.profile, client_id)
        text = f"access to vhost '{vhost}' refused for user '{self.name}'"
        raise NotAllowed(text + _error_suffix(answer))

    def ask(self, check: str, fields: Mapping[str, str]) -> Answer:
        """Return the authorizing service's answer for this user. Raises `AnswerPending`."""
        assert isinstance(self._authorizer, HttpAuth)
        user = {"username": self.name, "tags": " ".join(self.tags)}
        return self._answer(self._authorizer, check, {**user, **fields})

    def _answer(self, service: HttpAuth, check: str, fields: Mapping[str, str | bytes]) -> Answer:
        question = service, check, urlencode(fields, errors="surrogateescape")
        if question not in self.answers:
            fetch = partial(self._fetch, question)
            if not self._may_block or self.broker._model.lock._is_owned():  # type: ignore[union-attr]  # an RLock
                raise AnswerPending(fetch)
            fetch()
        return self.answers[question]

    def _fetch(self, question: tuple[HttpAuth, str, str]) -> None:
        service, check, query = question
        self.answers[question] = service._ask(check, query)


class ServiceAccess(Access):
    """The access checks of a connection that an HTTP service authorizes. Not thread-safe."""

    is_external = True

    def __init__(self, login: ChainLogin, vhost: str, client_id: str | None) -> None:
        super().__init__(login.name, vhost, login.broker.profile, None, (), client_id)
        self._login = login
        self._now = login.broker._model.now
        self._used_at = 0
        self._granted: set[Check] = set()
        self._prepared: dict[Check, Answer] = {}
        self._is_frozen = False

    def check(self, verb: Verb, kind: ResourceKind, name: str) -> None:
        """Raise `AccessRefused` unless the service allows `verb` on a queue or exchange."""
        answer = self._answer((verb, kind, name, None))
        if not answer.is_allowed:
            resource = f"{kind} '{name or 'amq.default'}'"
            raise self._access_refused(verb, resource, _error_suffix(answer))

    def check_topic(self, verb: Verb, exchange: str, routing_key: str) -> None:
        """Raise `AccessRefused` unless the service allows `verb` with a routing key."""
        answer = self._answer((verb, "topic", exchange, routing_key))
        if not answer.is_allowed:
            resource = f"topic '{routing_key}' in exchange '{exchange}'"
            raise self._access_refused(verb, resource, _error_suffix(answer))

    def allows(self, verb: Verb, name: str, kind: ResourceKind = "queue") -> bool:
        """Return whether the service allows `verb` on a queue or exchange."""
        return self._answer((verb, kind, name, None)).is_allowed

    def prepare(self, verb: Verb, kind: str, name: str, routing_key: str | None = None) -> None:
        """Store the answer to a check for the time after `freeze`."""
        check = verb, kind, name, routing_key
        self._prepared[check] = self._answer(check)

    def freeze(self) -> None:
        """Stop asking the service. Only checks that `prepare` has stored can still succeed."""
        self._is_frozen = True

    def forget(self) -> None:
        """Make each check ask the service again."""
        self._granted.clear()

    def _answer(self, check: Check) -> Answer:
        if self._is_frozen:
            return self._prepared.get(check, _DENIED)
        used_at, self._used_at = self._used_at, self._now()
        if self._used_at - used_at > IDLE_TIME or len(self._granted) >= CACHE_SIZE:
            self.forget()
        if check in self._granted:
            return _ALLOWED
        verb, kind, name, key = check
        fields = {"vhost": self.vhost, "resource": kind, "name": name or "amq.default"}
        fields["permission"] = verb
        if key is not None:
            fields["routing_key"] = key
            fields |= {f"variable_map.{each}": value for each, value in self._variables.items()}
        elif "client_id" in self._variables:
            fields["client_id"] = self._variables["client_id"]
        answer = self._login.ask("resource" if key is None else "topic", fields)
        if answer.is_allowed and len(key or "") <= MAX_CACHED_KEY:
            self._granted.add(check)
        return answer


_ALLOWED, _DENIED = Answer(True), Answer(False)


def _error_suffix(answer: Answer) -> str:
    return answer.error and f", backend rabbit_auth_backend_http returned an error: {answer.error}"


class _Threads:
    """Runs jobs in up to `MAX_THREADS` threads, which neither idle nor delay the process's exit."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._jobs: deque[Callable[[], None]] = deque()
        self._running: set[threading.Thread] = set()

    def submit(self, job: Callable[[], None]) -> None:
        """Start a job, or queue it for the next free thread. The job must not raise."""
        with self._lock:
            self._jobs.append(job)
            self._running = set(filter(threading.Thread.is_alive, self._running))  # after a fork
            if len(self._running) < MAX_THREADS:
                thread = threading.Thread(target=self._run, name="minibroker-auth", daemon=True)
                thread.start()
                self._running.add(thread)

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._jobs:
                    self._running.discard(threading.current_thread())
                    return
                job = self._jobs.popleft()
            job()


THREADS = _Threads()
