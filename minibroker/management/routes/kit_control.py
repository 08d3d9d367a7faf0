"""`/api/test`: the clock and the faults of a broker under test. The test kit does the work."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from ..request import ApiRequest, Resource

Control: TypeAlias = Callable[[str, str, dict[str, object]], object]
"""Called with a method, a path and fields, as the test kit's endpoint; raises Refused."""


def control_resources(control: Control) -> list[Resource]:
    """The paths that are passed on to the test kit."""

    def pass_on(method: str, request: ApiRequest) -> object:
        path = "/".join(["", *request.names.values()])
        return control(method, path, {**request.query, **request.body.fields})

    methods = {method: partial(pass_on, method) for method in ("GET", "POST", "DELETE")}
    paths = "/test/{part}", "/test/{part}/{more}"
    return [Resource(path, methods, "administrator") for path in paths]
