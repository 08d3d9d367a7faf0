"""Policies, which configure queues and exchanges by name pattern.

Source: RabbitMQ documentation, "Policies". The keys come from `rabbit_policies`, the keys that
exclude a queue type from each type's `capabilities`, and precedence from `args_policy_lookup`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import InitVar, dataclass, field, replace
from typing import Literal, get_args

from ..common.patterns import Matcher, compile_pattern, compile_stored_pattern
from ..jobs.names import part_named
from ..wire.fields import FieldValue
from .arguments import QueueKind, QueueSettings, parse_age
from .arguments.queue_settings import is_known_argument, quorum_overflow
from .arguments.settings import KINDS
from .arguments.table import QUEUE_ARGUMENTS, PolicyPrecedence
from .name_index import Literals, PatternIndex, literals_of
from .profile import Profile, get_profile, profile_hint

type ApplyTo = Literal["all", "queues", "exchanges", "classic_queues", "quorum_queues", "streams"]
_QUEUE_TARGETS: dict[QueueKind, tuple[ApplyTo, ...]] = {
    "classic": ("all", "queues", "classic_queues"),
    "quorum": ("all", "queues", "quorum_queues"),
    "stream": ("all", "queues", "streams"),
}
_EXCHANGE_TARGETS: tuple[ApplyTo, ...] = ("all", "exchanges")


KEYS_WITHOUT_EFFECT = frozenset(
    {
        "ha-mode",
        "ha-params",
        "ha-promote-on-failure",
        "ha-promote-on-shutdown",
        "ha-sync-batch-size",
        "ha-sync-mode",
        "target-group-size",
        *(
            name[2:]
            for name, each in QUEUE_ARGUMENTS.items()
            if each.policy_precedence == "ignored"
        ),
    }
)
"""Keys that RabbitMQ accepts and that have no effect on a single node."""
PLUGIN_KEYS = frozenset({"federation-upstream", "federation-upstream-set", "shards-per-node"})
"""Keys that only RabbitMQ plugins read. They are stored, and have no effect."""
_SETTINGS = {
    name[2:]: each
    for name, each in QUEUE_ARGUMENTS.items()
    if each.policy_precedence in {"argument wins", "policy wins", "lower wins"}
}
"""Policy keys that correspond to queue arguments. Exchanges have only `alternate-exchange`."""
_KINDS_BY_KEY: dict[str, tuple[QueueKind, ...]] = {
    "consumer-disconnected-timeout": KINDS,
    "consumer-timeout": KINDS,
    "queue-version": KINDS,
    "stream-filter-size-bytes": KINDS,
    "target-group-size": ("quorum", "stream"),
    **{key: ("classic",) for key in KEYS_WITHOUT_EFFECT if key.startswith("ha-")},
}
"""The queue types that a key applies to, where they differ from those of the argument."""


def _is_valid(key: str, value: FieldValue) -> bool:
    if key == "alternate-exchange":
        return isinstance(value, str)
    check = QUEUE_ARGUMENTS[f"x-{key}"].check
    if check is not None and check(value) is not None:
        return False
    return key != "delayed-retry-type" or value in {"disabled", "all", "failed", "returned"}


@dataclass(slots=True, eq=False)
class Policy:
    """A policy or operator policy. Treat instances as immutable.

    The constructor raises `ValueError` for an invalid pattern, an unknown `apply_to`, or an unknown
    key or invalid value in the definition.
    """

    name: str
    pattern: str
    """A regular expression that may match anywhere in a name, as in RabbitMQ."""
    definition: Mapping[str, FieldValue]
    """The settings, named without `x-`: `message-ttl` (milliseconds), `max-length-bytes`, etc."""
    priority: int = 0
    """Only the matching policy with the highest priority applies."""
    apply_to: ApplyTo = "all"
    stored: InitVar[bool] = False
    """True during recovery, when a pattern that is no longer valid matches nothing."""
    matches: Matcher = field(init=False, repr=False)
    literals: Literals = field(init=False, repr=False)

    def __post_init__(self, stored: bool) -> None:
        try:
            self.matches = (compile_stored_pattern if stored else compile_pattern)(self.pattern)
        except ValueError as error:
            raise ValueError(
                f"policy {self.name!r}: pattern {self.pattern!r:.200}: {error}"
            ) from None
        self.literals = literals_of(self.pattern)
        if self.apply_to not in get_args(ApplyTo.__value__):
            raise ValueError(
                f"policy {self.name!r}: apply-to is {self.apply_to!r}, "
                f"not one of {', '.join(get_args(ApplyTo.__value__))}"
            )
        for key, value in self.definition.items():
            if key in KEYS_WITHOUT_EFFECT or key in PLUGIN_KEYS:
                continue
            if key not in _SETTINGS and key != "alternate-exchange":
                raise ValueError(f"policy {self.name!r}: {key!r} is not a policy setting")
            if not _is_valid(key, value):
                raise ValueError(f"policy {self.name!r}: {value!r} is not a valid {key}")

    def _check_delays(self) -> None:
        shortest, longest = map(self.definition.get, ("delayed-retry-min", "delayed-retry-max"))
        if self.definition.get("delayed-retry-type", "disabled") != "disabled" and not shortest:
            raise ValueError(f"policy {self.name!r}: delayed-retry-type needs a delayed-retry-min")
        if isinstance(shortest, int) and isinstance(longest, int) and longest < shortest:
            raise ValueError(
                f"policy {self.name!r}: delayed-retry-max {longest} is below delayed-retry-min "
                f"{shortest}"
            )

    def check(self, profile: Profile, operator: bool) -> None:
        """Raise `ValueError` if the profile's RabbitMQ version would reject setting this policy.

        Not called during recovery, because a data directory may hold policies that were accepted
        without this check.
        """
        self._check_known(profile)
        self._check_delays()
        for key, value in self.definition.items():
            argument = QUEUE_ARGUMENTS.get(f"x-{key}")
            for_operators = (
                key != "alternate-exchange" if argument is None else argument.in_operator_policies
            )
            if operator and not for_operators:
                raise ValueError(
                    f"operator policy {self.name!r}: {key!r} is not allowed in operator policies"
                )
            if argument is not None and not _is_valid(key, value):
                raise ValueError(f"policy {self.name!r}: {value!r} is not a valid {key}")

    def _check_known(self, profile: Profile) -> None:
        arguments = [f"x-{key}" for key in self.definition if f"x-{key}" in QUEUE_ARGUMENTS]
        unknown = next((name for name in arguments if not is_known_argument(name, profile)), "")
        if unknown:
            hint = profile_hint(lambda other: is_known_argument(unknown, other))
            raise ValueError(
                f"policy {self.name!r}: {profile.name} has no setting {unknown[2:]!r}; {hint}"
            )

    def applies_to_queue(self, name: str, kind: QueueKind, profile: Profile) -> bool:
        """Return whether the policy matches a queue of this name and type.

        If the queue type does not support even one of its keys, the policy does not match, and
        another policy may apply instead.
        """
        has_leader_locator = kind != "classic" or profile.classic_leader_locator
        return (
            self.apply_to in _QUEUE_TARGETS[kind]
            and self.matches(name)
            and all(kind in _kinds_supporting(key) for key in self.definition)
            and (has_leader_locator or "queue-leader-locator" not in self.definition)
        )

    def applies_to_exchange(self, name: str) -> bool:
        """Return whether the policy matches an exchange of this name."""
        return self.apply_to in _EXCHANGE_TARGETS and self.matches(name)


class PolicySet:
    """The policies and operator policies of one virtual host. Not thread-safe.

    The `operator` parameter of each method selects the operator policies.
    """

    def __init__(self, profile: Profile | None = None) -> None:
        self._profile = profile or get_profile()
        self._by_name: dict[bool, dict[str, Policy]] = {False: {}, True: {}}
        self._index: dict[bool, PatternIndex[Policy]] = {
            False: PatternIndex(),
            True: PatternIndex(),
        }

    def __len__(self) -> int:
        return sum(map(len, self._by_name.values()))

    def get(self, name: str, operator: bool = False) -> Policy | None:
        """Return the named policy, or None if it does not exist."""
        return self._by_name[operator].get(name)

    def set(self, policy: Policy, operator: bool = False) -> None:
        """Add a validated policy, replacing any existing one of the same name."""
        self.delete(policy.name, operator)
        self._by_name[operator][policy.name] = policy
        self._index[operator].add(policy.literals, policy)

    def delete(self, name: str, operator: bool = False) -> Policy | None:
        """Remove and return the named policy, or return None if it does not exist."""
        if (policy := self._by_name[operator].pop(name, None)) is not None:
            self._index[operator].remove(policy.literals, policy)
        return policy

    def copy(self) -> PolicySet:
        """Return a copy that can be modified independently."""
        copied = PolicySet(self._profile)
        for operator, policies in self._by_name.items():
            for policy in policies.values():
                copied.set(policy, operator)
        return copied

    def list(self, operator: bool = False) -> tuple[Policy, ...]:
        """Return the policies, sorted by name."""
        policies = self._by_name[operator]
        return tuple(policies[name] for name in sorted(policies))

    def match_queue(self, name: str, kind: QueueKind, operator: bool = False) -> Policy | None:
        """Return the matching policy with the highest priority for a queue, or None.

        Ties go to the first policy by name. RabbitMQ leaves them unspecified. A work queue's own
        policy does not apply to its results, which its limits would delete before `keep` ends.
        """
        policies, profile = self._index[operator].candidates(name), self._profile
        matching = (each for each in policies if each.applies_to_queue(name, kind, profile))
        if not operator and (part := part_named(name)).role == "results":
            work = part.work_queue
            matching = (it for it in matching if not it.applies_to_queue(work, kind, profile))
        return _highest_priority(matching)

    def definition(self, name: str, kind: QueueKind) -> dict[str, FieldValue]:
        """Return the merged definition of a queue's policy and operator policy."""
        return _merge_definitions(
            self.match_queue(name, kind), self.match_queue(name, kind, operator=True)
        )

    def match_exchange(self, name: str) -> Policy | None:
        """Return the matching policy with the highest priority for an exchange, or None."""
        return _highest_priority(
            each for each in self._index[False].candidates(name) if each.applies_to_exchange(name)
        )

    def queue_settings(self, name: str, settings: QueueSettings) -> QueueSettings:
        """Return a queue's effective settings, given the settings from its arguments."""
        if not len(self):
            return settings
        kind = settings.kind
        policy, operator_policy = (
            self.match_queue(name, kind),
            self.match_queue(name, kind, operator=True),
        )
        merged = effective_settings(settings, policy, operator_policy)
        if merged.dead_letter_exchange is not None and part_named(name).role == "results":
            # An expired result has not failed.
            merged = replace(merged, dead_letter_exchange=settings.dead_letter_exchange)
        return merged

    def alternate_exchange(self, name: str, argument: str | None) -> str | None:
        """Return an exchange's alternate exchange: the argument if set, otherwise its policy's."""
        if argument is not None or (policy := self.match_exchange(name)) is None:
            return argument
        alternate = policy.definition.get("alternate-exchange")
        return alternate if isinstance(alternate, str) else None


def _highest_priority(policies: Iterable[Policy]) -> Policy | None:
    return min(policies, key=lambda policy: (-policy.priority, policy.name), default=None)


def _kinds_supporting(key: str) -> tuple[QueueKind, ...]:
    if key in _KINDS_BY_KEY:
        return _KINDS_BY_KEY[key]
    argument = QUEUE_ARGUMENTS.get(f"x-{key}")
    return KINDS if argument is None else argument.kinds


def _merge_definitions(
    policy: Policy | None, operator_policy: Policy | None
) -> dict[str, FieldValue]:
    """Merge two definitions. For a shared key, the lower number or the operator's string wins."""
    merged = {} if policy is None else dict(policy.definition)
    for key, value in ({} if operator_policy is None else operator_policy.definition).items():
        merged[key] = _lower_limit(merged[key], value) if key in merged else value
    return merged


def _lower_limit(a: FieldValue, b: FieldValue) -> FieldValue:
    """Return the lower of two limits, or `b` if it is a string.

    A negative limit means unlimited (RabbitMQ's `resolve_delivery_limit`).
    """
    if isinstance(b, str):
        return b
    limits = [limit for limit in (a, b) if isinstance(limit, int) and limit >= 0]
    return min(limits, default=-1)


def _precedence(key: str, kind: QueueKind) -> PolicyPrecedence:
    """Return the rule that applies when both an argument and a policy set a key."""
    if kind == "stream" or (kind, key) == ("quorum", "overflow"):
        return "policy wins"
    return _SETTINGS[key].policy_precedence


def effective_settings(
    settings: QueueSettings, policy: Policy | None, operator_policy: Policy | None = None
) -> QueueSettings:
    """Merge a queue's arguments, policy and operator policy (semantics.md 111).

    For TTLs, expiry, length limits and the delivery limit, the lower value wins. For dead-lettering
    and a classic queue's overflow mode, the argument wins. For a quorum queue's overflow mode and
    all stream settings, the policy wins. Returns `settings` itself if no policy sets anything, and
    a new object otherwise.
    """
    changes: dict[str, FieldValue] = {}
    for key, value in _merge_definitions(policy, operator_policy).items():
        if key not in _SETTINGS or settings.kind not in _kinds_supporting(key):
            continue
        name = key.replace("-", "_")
        policy_value = parse_age(str(value)) if name == "max_age" else value
        precedence = _precedence(key, settings.kind)
        if name not in settings.explicit_fields or precedence == "policy wins":
            changes[name] = policy_value
        elif precedence == "lower wins":
            argument = getattr(settings, name)
            changes[name] = _lower_limit(-1 if argument is None else argument, policy_value)
    if not changes:
        return settings
    limit = changes.get("delivery_limit")
    if isinstance(limit, int) and limit < 0:
        changes["delivery_limit"] = None
    merged = replace(settings)
    for name, value in changes.items():
        setattr(merged, name, value)
    if merged.kind == "quorum":
        merged.overflow = quorum_overflow(merged.overflow)
    return merged
