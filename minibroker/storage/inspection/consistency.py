"""Making a state fit together from which a record is lost: no broker can be filled before that."""

from __future__ import annotations

from collections.abc import Iterator

from ...model.vhost import PREDECLARED
from ..journal.state import State, ends_of


def mend(state: State) -> list[str]:
    """Make a state fit together, and say what was off: virtual hosts that something is in are
    there again; of two queues with one name the one that was declared last stays; what refers to
    something that there is not is left out.
    """
    return [*_vhosts(state), *_same_names(state), *_bindings(state), *_permissions(state)]


def _vhosts(state: State) -> Iterator[str]:
    wanted = [queue.vhost for queue in state.queues.values()]
    wanted += [vhost for vhost, _ in state.exchanges]
    wanted += [key[0] for key in state.bindings]
    wanted += [vhost for vhost, _, _ in state.policies]
    wanted += [vhost for vhost in state.limits if vhost is not None]
    for vhost in wanted:
        if vhost not in state.vhosts:
            state.vhosts[vhost] = None
            yield f"vhost {vhost!r} is not known, though something is in it"


def _same_names(state: State) -> Iterator[str]:
    last: dict[tuple[str, str], int] = {}
    for number in sorted(state.queues):
        queue = state.queues[number]
        older = last.get((queue.vhost, queue.name))
        last[queue.vhost, queue.name] = number
        if older is not None:
            # Not `remove_queue`: the bindings of that name are those of the newer one, too.
            del state.queues[older]
            state.places.pop(older, None)
            yield (
                f"queue {queue.name!r} in vhost {queue.vhost!r} was declared twice: it must have "
                "been deleted in between"
            )


def _bindings(state: State) -> Iterator[str]:
    queues = {(queue.vhost, queue.name) for queue in state.queues.values()}
    for key in list(state.bindings):
        for vhost, is_queue, name in ends_of(key):
            known = queues if is_queue else state.exchanges
            is_predeclared = not is_queue and name in {"", *PREDECLARED}
            if not is_predeclared and (vhost, name) not in known:
                state.unbind(key)
                _, source, _, destination, routing_key, _ = key
                yield (
                    f"the binding from {source!r} to {destination!r} with {routing_key!r} in vhost "
                    f"{vhost!r} refers to {'queue' if is_queue else 'exchange'} {name!r}, which is "
                    "not known"
                )
                break


def _permissions(state: State) -> Iterator[str]:
    for name in list(state.passwords):
        if name not in state.users:
            del state.passwords[name]
            yield f"user {name!r}, who has a password, is not known"
    for user, vhost in list(state.permissions):
        if vhost not in state.vhosts:
            del state.permissions[user, vhost]  # as older versions left them behind
        elif user not in state.users:
            del state.permissions[user, vhost]
            yield f"user {user!r}, who has permissions in vhost {vhost!r}, is not known"
