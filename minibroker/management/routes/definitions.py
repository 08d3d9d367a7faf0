"""Definitions over HTTP: `/api/definitions`, and those of one virtual host."""

from __future__ import annotations

from dataclasses import asdict
from email import message_from_bytes
from typing import TYPE_CHECKING, Any

from starlette.responses import JSONResponse

from ..asked import bad_request
from ..definitions.exporting import export_definitions
from ..definitions.importing import import_definitions
from ..definitions.reading import read_definitions
from ..resource import Resource

if TYPE_CHECKING:
    from ..asked import Asked


def _vhost(asked: Asked) -> str | None:
    return asked.vhost.name if "vhost" in asked.names else None


def _export(asked: Asked) -> object:
    found = export_definitions(asked.broker, _vhost(asked))
    name = asked.query.get("download")
    if name is None:
        return found
    plain = "".join(each for each in name if each.isalnum() or each in " ._-")
    return JSONResponse(found, headers={"content-disposition": f'attachment; filename="{plain}"'})


def _bring(asked: Asked, dry_run: bool) -> dict[str, Any]:
    """Who imports over HTTP as `guest` can still do so afterwards."""
    changes = import_definitions(
        asked.broker, _sent(asked), _vhost(asked), dry_run=dry_run, guest_stays=True
    )
    return asdict(changes)


def _import(asked: Asked) -> object:
    """As RabbitMQ, nothing is answered; with `changes=true`, what has changed."""
    changes = _bring(asked, dry_run=False)
    return changes if asked.asks_for("changes") else None


def _preview(asked: Asked) -> object:
    """What an import would change. RabbitMQ has no such path, and so imports nothing there."""
    return _bring(asked, dry_run=True)


def _sent(asked: Asked) -> dict[str, Any]:
    """The file in the body: as it is, or as a web page sends it from a form."""
    kind = asked.headers.get("content-type", "")
    if not kind.startswith("multipart/form-data"):
        return read_definitions(asked.content or b"{}")
    form = message_from_bytes(f"content-type: {kind}\r\n\r\n".encode() + asked.content)
    for part in form.walk():
        content = part.get_payload(decode=True)
        name = part.get_param("name", header="content-disposition")
        if name == "file" and isinstance(content, bytes):
            return read_definitions(content)
    raise bad_request("the form has no field `file`")


RESOURCES = tuple(
    Resource(path, methods, needs="administrator")
    for path, methods in (
        ("/definitions", {"GET": _export, "POST": _import}),
        ("/all-configuration", {"GET": _export, "POST": _import}),
        ("/definitions/{vhost}", {"GET": _export, "POST": _import}),
        ("/definitions-preview", {"POST": _preview}),
        ("/definitions-preview/{vhost}", {"POST": _preview}),
    )
)
