"""Filtering, sorting, pagination and column selection, shared by all list endpoints.

Objects are passed with their `Fields`, so that only the requested values are computed: sorting
10,000 queues computes the sort column for all of them, but the other columns only for the requested
page. Without `Fields`, the objects are already rows. Source: RabbitMQ documentation, "HTTP API",
and RabbitMQ's `rabbit_mgmt_util`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from time import thread_time
from typing import Any

from ..common.patterns import Matcher, compile_pattern
from ..common.time_slices import run_in_slices
from ..model.locks import BrokerLock
from ..model.vhost import VHost
from .errors import ApiError, bad_request
from .from_json import is_number
from .request import ApiRequest
from .to_json import OMITTED, Fields, Row, row_of

type Columns = dict[str, Columns | None]
"""The selected fields by name. Each maps to its selected subfields, or to `None` for all."""

BATCH_SIZE = 16
"""The number of objects processed between opportunities to release the broker's lock."""
PAGE_SIZE, MAX_PAGE_SIZE = 100, 500
FILTER_SECONDS, FILTER_SECONDS_PER_NAME = 1.0, 0.00002
"""The CPU time that the `name` filter may take: a fixed part, and a part for each name."""


def detailed[T](request: ApiRequest, found: T, fields: Fields[T] | None = None) -> Row:
    """Return the row of one object, restricted to the `columns` parameter if there is one."""
    return _rows(request, [found], fields)[0]


def counted_vhosts(request: ApiRequest, prefix: str) -> list[VHost]:
    """Return the request's virtual hosts, once their counts include all overdue messages.

    The names of the fields with message counts start with `prefix`. A request whose `columns`
    parameter omits them, such as a health check, does not wait.
    """
    found = request.vhosts()
    for each in found if selects(request, prefix) else ():
        each.release_overdue(demand="count")
    return found


def selects(request: ApiRequest, *prefixes: str) -> bool:
    """Return whether the `columns` parameter selects any field that starts with a prefix."""
    columns = _columns(request.query.get("columns", ""))
    return not columns or any(name.startswith(prefixes) for name in columns)


def listed[T](
    request: ApiRequest, found: Sequence[T], fields: Fields[T] | None = None
) -> list[Row]:
    """Return the rows of all objects, sorted by the `sort` parameter if there is one."""
    return _rows(request, _sorted(request, found, fields), fields)


def paged[T](request: ApiRequest, found: Sequence[T], fields: Fields[T] | None = None) -> object:
    """Return one page of rows if the query has `page`, otherwise all rows. Raises `ApiError`."""
    query = request.query
    if "page" not in query:
        return listed(request, found, fields)
    number = _number(query["page"], "page", None)
    size = _number(query.get("page_size", str(PAGE_SIZE)), "page_size", MAX_PAGE_SIZE)
    matching = found
    if "name" in query:
        matches = _matcher(query["name"], request.query_flag("use_regex"))
        name_of = _field(fields, "name")
        matching = _filtered(found, lambda each: matches(str(name_of(each))))
    count = -(-len(matching) // size)
    if number > max(count, 1):
        reason = f"page {number} is out of range: the page count is {count} at page size {size}"
        raise ApiError(400, "page_out_of_range", reason)
    items = _sorted(request, matching, fields)[(number - 1) * size : number * size]
    return {
        "filtered_count": len(matching),
        "item_count": len(items),
        "items": _rows(request, items, fields),
        "page": number,
        "page_count": count,
        "page_size": size,
        "total_count": len(found),
    }


def _field(fields: Fields[Any] | None, name: str) -> Callable[[Any], object]:
    """Return a function that reads one field of an object, or `OMITTED` if it is absent."""
    if fields is None:
        return lambda row: row.get(name, OMITTED)
    return fields.get(name, lambda _: OMITTED)


def _number(text: str, name: str, maximum: int | None) -> int:
    if not is_number(text.removeprefix("-")):
        raise bad_request(f"{name} must be an integer, not {text!r:.100}")
    if int(text) >= 1 and (maximum is None or int(text) <= maximum):
        return int(text)
    rule = "at least 1" if maximum is None else f"between 1 and {maximum}"
    reason = f"{name} must be {rule}, not {text!r:.100}"
    raise ApiError(400, "invalid_pagination_parameters", reason)


def _matcher(name: str, is_pattern: bool) -> Matcher:
    if not is_pattern:
        wanted = name.lower()
        return lambda each: wanted in each.lower()
    try:
        return compile_pattern(name, ignore_case=True)
    except ValueError as error:
        raise bad_request(
            f"name: {name!r:.100} is not a valid regular expression: {error}"
        ) from None


def _filtered[T](found: Sequence[T], matches: Callable[[T], bool]) -> list[T]:
    deadline = thread_time() + FILTER_SECONDS + FILTER_SECONDS_PER_NAME * len(found)
    matching: list[T] = []
    for begin in range(0, len(found), BATCH_SIZE):
        if thread_time() > deadline:
            raise bad_request(
                f"name: the regular expression takes too long for {len(found)} names; simplify it"
            )
        matching += filter(matches, found[begin : begin + BATCH_SIZE])
    return matching


def _sorted[T](request: ApiRequest, found: Sequence[T], fields: Fields[T] | None) -> Sequence[T]:
    """Sort stably by the requested column, with objects that lack the column first.

    `sort_reverse` returns exactly the same list backwards.
    """
    first, *inner = request.query.get("sort", "").split(".")
    step = -1 if request.query_flag("sort_reverse") else 1
    if not first:
        return found[::step]
    values: list[Any] = map_under_lock(request.broker._model.lock, found, _field(fields, first))
    if inner or set(map(type, values)) != {int}:  # plain integers need no sort key
        values = [_rank(value, inner) for value in values]
    order = sorted(range(len(found)), key=values.__getitem__)
    return [found[place] for place in order[::step]]


def _rank(value: object, inner: Sequence[str]) -> tuple[int, Any]:
    """Return the sort key of a value: missing values first, then numbers, then strings."""
    for name in inner:
        if not isinstance(value, Mapping):
            return 0, 0
        value = value.get(name)
    if value is None or value is OMITTED:
        return 0, 0
    return (1, value) if isinstance(value, int | float) else (2, str(value))


def _rows(request: ApiRequest, found: Sequence[Any], fields: Fields[Any] | None) -> list[Row]:
    columns = _columns(request.query.get("columns", ""))
    if fields is not None:
        wanted = {name: fields[name] for name in columns or fields if name in fields}
        found = map_under_lock(request.broker._model.lock, found, partial(row_of, wanted))
    return [_select_columns(row, columns) for row in found] if columns else list(found)


def map_under_lock[T, R](
    lock: BrokerLock, found: Sequence[T], function: Callable[[T], R]
) -> list[R]:
    """Apply a function to each object under the broker's lock, yielding it between batches."""
    results: list[R] = []

    def map_batch() -> bool:
        begin = len(results)
        results.extend([function(each) for each in found[begin : begin + BATCH_SIZE]])
        return len(results) < len(found)

    run_in_slices(lock, map_batch)
    return results


def _columns(text: str) -> Columns:
    found: Columns = {}
    for column in text.split(",") if text else ():
        first, *inner = column.strip().split(".")
        level = found.setdefault(first, {} if inner else None)
        for depth, name in enumerate(inner, 1):
            if level is None:
                break  # the whole field is already selected
            level = level.setdefault(name, None if depth == len(inner) else {})
    return found


def _select_columns(row: Mapping[str, object], columns: Columns) -> Row:
    chosen: Row = {}
    # A query can name thousands of columns that no row has.
    for name in columns if len(columns) <= len(row) else filter(columns.__contains__, row):
        value, inner = row.get(name, OMITTED), columns[name]
        if inner and isinstance(value, Mapping):
            value = _select_columns(value, inner) or OMITTED
        if value is not OMITTED:
            chosen[name] = value
    return chosen
