"""`/api/definitions`: export and import, for the whole broker or one virtual host."""

from __future__ import annotations

import re
from dataclasses import asdict
from functools import partial
from urllib.parse import quote

from ...common.content_types import parse_content_type
from ...common.json_size import ensure_few_values
from ..definitions import export_definitions, import_definitions, read_definitions
from ..errors import bad_request
from ..permissions import ADMINISTRATOR
from ..request import ApiRequest, Resource, json_response

MAX_VALUES = 3_000_000
"""The maximum number of JSON values in an upload. A real 20 MB file has about half as many."""
MAX_FORM_FIELDS = 100
"""The number of form fields that are searched for the file."""
_HEADERS_END = re.compile(rb"\n\r?\n")
_FILE_FIELD = re.compile(rb'[;\s](?i:name)=(?:"file"|file[;\s])')


def _vhost(request: ApiRequest) -> str | None:
    return request.vhost().name if "vhost" in request.names else None


def _export(request: ApiRequest) -> object:
    found = export_definitions(request.broker, _vhost(request), transient=True)
    name = request.query.get("download")
    if name is None:
        return found
    plain = "".join(each for each in name if each.isalnum() or each in " ._-")
    named = f'filename="{plain}"' if plain.isascii() else f"filename*=utf-8''{quote(plain)}"
    response = json_response(200, found)
    response.headers["content-disposition"] = f"attachment; {named}"
    return response


def _import(request: ApiRequest, dry_run: bool = False) -> object:
    """Import definitions. As in RabbitMQ, the response is empty, unless `changes=true` is set."""
    content = _file(request)
    ensure_few_values(content, MAX_VALUES)
    definitions = read_definitions(content)
    has_report = dry_run or request.query_flag("changes")  # RabbitMQ has neither
    # Keep `guest`, so that a client that imports as `guest` can still log in afterwards.
    changes = import_definitions(
        request.broker,
        definitions,
        _vhost(request),
        dry_run=dry_run,
        guest_stays=True,
        user=request.login.name,
        check_hashes=has_report and request.query.get("check_hashes") != "false",
    )
    return asdict(changes) if has_report else None


def _file(request: ApiRequest) -> bytes:
    """Return the uploaded file: the raw body, or the `file` field of a multipart form."""
    kind = request.headers.get("content-type", "")
    if parse_content_type(kind).media_type != "multipart/form-data":
        return request.content or b"{}"
    return form_file(kind, request.content)


def form_file(content_type: str, form: bytes) -> bytes:
    """Return the `file` field of a multipart form (RFC 7578).

    The `email` package's parser is not used, because it is recursive and sometimes quadratic.
    """
    if boundary := parse_content_type(content_type).parameters.get("boundary"):
        delimiter = b"\n--" + boundary.strip().encode("latin-1")
        for part in (b"\n" + form).split(delimiter, MAX_FORM_FIELDS + 1)[1 : MAX_FORM_FIELDS + 1]:
            end = _HEADERS_END.search(part)
            if end and _FILE_FIELD.search(part, 0, end.end()):
                return part[end.end() :].removesuffix(b"\r")
    raise bad_request("the form has no `file` field")


PREVIEW = {"POST": partial(_import, dry_run=True)}
"""A dry run of an import. RabbitMQ does not have its path, so it can never import there."""
RESOURCES = (
    Resource("/definitions", {"GET": _export, "POST": _import}, ADMINISTRATOR),
    Resource("/all-configuration", {"GET": _export, "POST": _import}, ADMINISTRATOR),
    Resource("/definitions/{vhost}", {"GET": _export, "POST": _import}, ADMINISTRATOR),
    Resource("/definitions-preview", PREVIEW, ADMINISTRATOR),
    Resource("/definitions-preview/{vhost}", PREVIEW, ADMINISTRATOR),
)
