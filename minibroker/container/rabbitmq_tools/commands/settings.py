"""The commands for a node's watermarks, log level and tracing."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from functools import partial

from ....common.text_values import parse_size
from ...rabbitmqadmin.notices import warn
from ..command import Command, Context
from ..errors import DATA_ERROR, UNAVAILABLE, USAGE, Failure
from .topology import update_vhost

LOG_LEVELS = {
    "debug": logging.DEBUG, "info": logging.INFO, "notice": logging.INFO,
    "warning": logging.WARNING, "error": logging.ERROR, "critical": logging.CRITICAL,
    "none": logging.CRITICAL + 1,
}  # fmt: skip


def _size(text: str) -> int:
    try:
        # For rabbitmqctl, a unit of one letter is binary.
        return parse_size(f"{text}i" if text.lower().endswith(tuple("kmgt")) else text)
    except ValueError as error:
        raise Failure(DATA_ERROR, f"{error}, not {text!r}") from None


def _factor(text: str) -> float:
    if not re.fullmatch(r"[0-9]{1,18}(\.[0-9]+)?([eE]-[0-9]+)?", text):
        raise Failure(DATA_ERROR, f"expected a number such as 0.6, not {text!r}")
    return float(text)


def _has_keyword(keyword: str, words: tuple[str, ...]) -> bool:
    if (words[0] == keyword) != (len(words) == 2):
        raise Failure(USAGE, f"expected either a value, or '{keyword}' and a value")
    return words[0] == keyword


def _set_memory_watermark(context: Context, *words: str) -> None:
    setting: Mapping[str, float]
    if _has_keyword("absolute", words):
        setting, shown = {"absolute": _size(words[1])}, f"{words[1]} bytes"
    else:
        setting, shown = {"relative": _factor(words[0])}, words[0]
    if setting.get("relative", 0) > 1:
        raise Failure(DATA_ERROR, "The threshold should be a fraction between 0.0 and 1.0")
    context.out.banner(f"Setting memory threshold on {context.node_name} to {shown} ...")
    context.node.perform("set_memory_watermark", setting=setting)


def _set_disk_free_limit(context: Context, *words: str) -> None:
    if _has_keyword("mem_relative", words):
        setting, shown = {"relative": _factor(words[1])}, f"{words[1]} times the total RAM"
    else:
        setting, shown = {"absolute": _size(words[0])}, f"{words[0]} bytes"
    context.out.banner(f"Setting disk free limit on {context.node_name} to {shown} ...")
    context.node.perform("set_disk_watermark", setting=setting)


def _set_log_level(context: Context, level: str) -> None:
    if level not in LOG_LEVELS:
        raise Failure(UNAVAILABLE, f"level {level} is not supported; use {', '.join(LOG_LEVELS)}")
    context.out.banner(f'Setting log level to "{level}" ...')
    context.node.perform("set_log_level", level=LOG_LEVELS[level])


def _trace(is_on: bool, context: Context) -> None:
    vhost = context.vhost
    context.out.banner(f'{"Starting" if is_on else "Stopping"} tracing for vhost "{vhost}" ...')
    if not update_vhost(context, vhost, {"tracing": is_on}):  # RabbitMQ also succeeds
        warn(f"virtual host {vhost!r} does not exist, so the command has no effect")
    context.out.result(f"Trace {'enabled' if is_on else 'disabled'} for vhost {vhost}")


COMMANDS = (
    Command("set_vm_memory_high_watermark <fraction|absolute> [<size>]", _set_memory_watermark),
    Command("set_disk_free_limit <size|mem_relative> [<factor>]", _set_disk_free_limit),
    Command("set_log_level <level>", _set_log_level),
    Command("trace_on", partial(_trace, True)),
    Command("trace_off", partial(_trace, False)),
)
