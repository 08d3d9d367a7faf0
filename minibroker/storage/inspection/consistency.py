"""Repairs dangling references in a state that has lost records, so that it can be restored."""

from __future__ import annotations

from collections.abc import Iterator

from ...model.vhost import PREDECLARED
from ..journal.state import State, ends_of


def make_consistent(state: State) -> list[str]:
    """Make a state consistent, in place, and return a description of each inconsistency.

    A missing virtual host that still contains objects is re-created. Of two queues with the same
    name, the one declared last is kept. Bindings, passwords and permissions that refer to a missing
    object are dropped.
    """
    return [
        *_restore_missing_vhosts(state),
        *_drop_duplicate_queues(state),
        *_drop_dangling_bindings(state),
        *_drop_dangling_credentials(state),
    ]


def _restore_missing_vhosts(state: State) -> Iterator[str]:
    referenced = [queue.vhost for queue in state.queues.values()]
    referenced += [vhost for vhost, _ in state.exchanges]
    referenced += [key[0] for key in state.bindings]
    referenced += [vhost for vhost, _, _ in state.policies]
    referenced += [vhost for vhost in state.limits if vhost is not None]
    for vhost in referenced:
        if vhost not in state.vhosts:
            state.vhosts[vhost] = None
            yield f"vhost {vhost!r} contains objects, but its declaration is missing"


def _drop_duplicate_queues(state: State) -> Iterator[str]:
    last: dict[tuple[str, str], int] = {}
    for number in sorted(state.queues):
        queue = state.queues[number]
        older = last.get((queue.vhost, queue.name))
        last[queue.vhost, queue.name] = number
        if older is not None:
            # Not `remove_queue`, which would also remove the newer queue's bindings.
            del state.queues[older]
            state.stores.pop(older, None)
            yield (
                f"queue {queue.name!r} in vhost {queue.vhost!r} was declared twice, so the "
                "record of its deletion is missing"
            )


def _drop_dangling_bindings(state: State) -> Iterator[str]:
    queues = {(queue.vhost, queue.name) for queue in state.queues.values()}
    for key in list(state.bindings):
        for vhost, is_queue, name in ends_of(key):
            known = queues if is_queue else state.exchanges
            is_predeclared = not is_queue and name in {"", *PREDECLARED}
            if not is_predeclared and (vhost, name) not in known:
                state.unbind(key)
                _, source, _, destination, routing_key, _ = key
                yield (
                    f"the binding from {source!r} to {destination!r} with {routing_key!r} in "
                    f"vhost {vhost!r} refers to unknown {'queue' if is_queue else 'exchange'} "
                    f"{name!r}"
                )
                break


def _drop_dangling_credentials(state: State) -> Iterator[str]:
    for name in list(state.passwords):
        if name not in state.users:
            del state.passwords[name]
            yield f"a password is set for unknown user {name!r}"
    for user, vhost in list(state.permissions):
        if vhost not in state.vhosts:
            del state.permissions[user, vhost]  # Older versions left these behind.
        elif user not in state.users:
            del state.permissions[user, vhost]
            yield f"permissions in vhost {vhost!r} are set for unknown user {user!r}"
