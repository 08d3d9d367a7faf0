"""Prints results in the formats of RabbitMQ's tools: tab-separated text, JSON and CSV."""

from __future__ import annotations

import csv
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from ..rabbitmqadmin.formats import compact_json
from .errors import USAGE, Failure

FORMATTERS = ("table", "json", "csv")


class Output:
    """The standard output of a command. Raises `Failure` if the formatter is not supported."""

    def __init__(self, options: Mapping[str, str]) -> None:
        self._formatter = options.get("formatter", "table").lower()
        if self._formatter not in FORMATTERS:
            raise Failure(
                USAGE,
                f"MiniBroker does not support the formatter {self._formatter!r}; use "
                f"{', '.join(FORMATTERS)}",
            )
        self.is_json = self._formatter == "json"
        self._is_silent = "silent" in options
        self._is_quiet = self._is_silent or "quiet" in options or self._formatter != "table"
        self._has_headers = not self._is_silent and "no-table-headers" not in options

    def banner(self, text: str) -> None:
        """Print an informational line, which `--quiet` and the other formatters omit."""
        if not self._is_quiet:
            print(text, flush=True)

    def result(self, text: str, as_json: object = None) -> None:
        """Print a result. Its JSON form defaults to an object with the text as its message."""
        if self.is_json:
            text = compact_json({"message": text} if as_json is None else as_json)
        print(text)

    def table(
        self, columns: Sequence[str], rows: Sequence[Mapping[str, Any]], has_headers: bool = True
    ) -> None:
        """Print these columns of the rows. A table without rows has no headers."""
        cells = [[row.get(name) for name in columns] for row in rows]
        if self.is_json:
            objects = (dict(zip(columns, map(_json_cell, each), strict=True)) for each in cells)
            lines = [f"{',' * bool(at)}{compact_json(each)}" for at, each in enumerate(objects)]
            print("[", *lines, "]", sep="\n")
            return
        texts = [[_text(each) for each in row] for row in cells]
        if texts and has_headers and self._has_headers:
            texts.insert(0, list(columns))
        if self._formatter == "csv":
            csv.writer(sys.stdout, quoting=csv.QUOTE_ALL, lineterminator="\n").writerows(texts)
        else:
            sys.stdout.writelines("\t".join(row) + "\n" for row in texts)


def _text(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, str):
        return value
    if isinstance(value, list):
        return f"[{', '.join(map(_text, value))}]"
    return _erlang_term(value)


def _erlang_term(value: object) -> str:
    if isinstance(value, dict):
        value = list(value.items())
    if isinstance(value, list | tuple):
        items = ",".join(map(_erlang_term, value))
        return f"[{items}]" if isinstance(value, list) else f"{{{items}}}"
    return "undefined" if value is None else compact_json(value)


def _json_cell(value: object) -> object:
    """Convert an AMQP table to a list of names, types and values, as RabbitMQ prints it."""
    if isinstance(value, dict):
        return [[name, _field_type(each), _json_cell(each)] for name, each in value.items()]
    return "" if value is None else value


def _field_type(value: object) -> str:
    names = {bool: "bool", int: "long", float: "double", dict: "table", list: "array"}
    return names.get(type(value), "void" if value is None else "longstr")
