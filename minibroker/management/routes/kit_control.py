"""The clock and the faults of a broker under test, for the page: the test kit does the work."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeAlias

from ..resource import Answer, Resource

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ..asked import Asked

Control: TypeAlias = Callable[[str, str, dict[str, object]], object]
"""Called with a method, a path and fields, as the test kit's endpoint; raises Refused."""


def test_resources(control: Control) -> Sequence[Resource]:
    """The routes of the test kit, below `/api/test`."""

    def passed_on(method: str) -> Answer:
        def answer(asked: Asked) -> object:
            path = "/".join(["", *asked.names.values()])
            return control(method, path, {**asked.query, **asked.body})

        return answer

    methods = {method: passed_on(method) for method in ("GET", "POST", "DELETE")}
    return [
        Resource(path, methods, "administrator") for path in ("/test/{part}", "/test/{part}/{more}")
    ]
