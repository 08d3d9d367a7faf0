"""Reports inactive settings, such as shovels, in the HTTP API and the log."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from ..core.broker import CoreBroker
from ..model.inactive import global_parameter_warning, parameter_warning, policy_warning
from ..model.vhost import VHost
from .to_json import Row, parameter_rows, policy_rows

WARNING_FIELD = "minibroker_warning"
"""The field that marks an inactive parameter or policy in the HTTP API."""
logger = logging.getLogger("minibroker.broker")


def marked(row: Row) -> Row:
    """Return the row of a policy or any parameter, with `WARNING_FIELD` if it is inactive."""
    if "definition" in row:
        warning = policy_warning(row["name"], row["definition"], row["vhost"])
    elif "component" in row:
        warning = parameter_warning(row["component"], row["name"], row["vhost"])
    else:
        warning = global_parameter_warning(row["name"])
    return row if warning is None else row | {WARNING_FIELD: warning}


def stored_warnings(broker: CoreBroker, vhosts: Iterable[VHost] | None = None) -> list[str]:
    """Return a warning for each inactive setting that is global or in `vhosts` (default: all)."""
    rows: list[Row] = [{"name": name} for _, name in broker.parameters("", vhost=None)]
    for vhost in list(broker.vhosts.values()) if vhosts is None else vhosts:
        with broker._model.lock:
            rows += parameter_rows(broker, vhost)
            rows += policy_rows([vhost]) + policy_rows([vhost], operator=True)
    return [row[WARNING_FIELD] for row in map(marked, rows) if WARNING_FIELD in row]


def log_warnings(warnings: Iterable[str]) -> None:
    """Log warnings about inactive settings."""
    for warning in warnings:
        logger.warning("%s", warning)
