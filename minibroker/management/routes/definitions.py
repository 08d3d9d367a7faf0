"""`/api/definitions`: export and import, for the whole broker or one virtual host."""

from __future__ import annotations

from dataclasses import asdict
from email import message_from_bytes
from functools import partial
from urllib.parse import quote

from starlette.responses import JSONResponse

from ..definitions import export_definitions, import_definitions, read_definitions
from ..errors import bad_request
from ..request import ApiRequest, Resource


def _vhost(request: ApiRequest) -> str | None:
    return request.vhost().name if "vhost" in request.names else None


def _export(request: ApiRequest) -> object:
    found = export_definitions(request.broker, _vhost(request))
    name = request.query.get("download")
    if name is None:
        return found
    plain = "".join(each for each in name if each.isalnum() or each in " ._-")
    named = f'filename="{plain}"' if plain.isascii() else f"filename*=utf-8''{quote(plain)}"
    return JSONResponse(found, headers={"content-disposition": f"attachment; {named}"})


def _import(request: ApiRequest, dry_run: bool = False) -> object:
    """Import definitions. As in RabbitMQ, the response is empty, unless `changes=true` is set."""
    definitions = read_definitions(_file(request))
    # Keep `guest`, so that a client that imports as `guest` can still log in afterwards.
    changes = import_definitions(
        request.broker, definitions, _vhost(request), dry_run=dry_run, guest_stays=True
    )
    return asdict(changes) if dry_run or request.query_flag("changes") else None


def _file(request: ApiRequest) -> bytes:
    """Return the uploaded file: the raw body, or the `file` field of a multipart form."""
    kind = request.headers.get("content-type", "")
    if not kind.startswith("multipart/form-data"):
        return request.content or b"{}"
    form = message_from_bytes(f"content-type: {kind}\r\n\r\n".encode() + request.content)
    for part in form.walk():
        content = part.get_payload(decode=True)
        name = part.get_param("name", header="content-disposition")
        if name == "file" and isinstance(content, bytes):
            return content
    raise bad_request("the form has no `file` field")


PREVIEW = {"POST": partial(_import, dry_run=True)}
"""A dry run of an import. It has its own path, unknown to RabbitMQ, so it can never
import there.
"""
RESOURCES = (
    Resource("/definitions", {"GET": _export, "POST": _import}, "administrator"),
    Resource("/all-configuration", {"GET": _export, "POST": _import}, "administrator"),
    Resource("/definitions/{vhost}", {"GET": _export, "POST": _import}, "administrator"),
    Resource("/definitions-preview", PREVIEW, "administrator"),
    Resource("/definitions-preview/{vhost}", PREVIEW, "administrator"),
)
