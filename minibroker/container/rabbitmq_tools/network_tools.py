"""Wrappers that pass a container's addresses to `curl`, `wget` and `nc` as local ones."""

from __future__ import annotations

import os
import re
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from itertools import pairwise
from pathlib import Path

from ...node.container_view import ContainerView

CONNECTION_REFUSED = {"curl": 7, "wget": 4, "nc": 1}
"""The exit status of each program when it cannot connect."""
POLL_INTERVAL = 0.05
_URL = re.compile(
    r"(?:--url=)?(?P<scheme>https?://)?(?:[^/]*@)?"
    r"(?P<address>(?P<host>[\w.-]+)(?::(?P<port>[0-9]{1,5}))?)(?=[/?]|$)"
)
_TEXT_OPTION = re.compile(
    r"-[a-zA-Z]*[duH]|--(data[\w-]*|json|header|(http-|proxy-)?(user|password)|(post|body)-data)"
)
_BODY_OPTION = re.compile(r"-[a-zA-Z]*[dT]|--(data|data-binary|json|upload-file|(post|body)-file)")
_RETRY_OPTION = re.compile(r"--retry-(connrefused|all-errors)")


def main(name: str, program: str, arguments: Sequence[str]) -> int:
    """Replace this process with `program`, which is empty if it is not installed."""
    view = ContainerView.current()
    if any(map(_RETRY_OPTION.fullmatch, arguments)):
        _wait_for_broker(arguments, view)
    try:
        words = local_arguments(name, arguments, view)
        if not program:
            return _check_port(words)
    except ConnectionRefusedError as error:
        print(f"{name}: {error}", file=sys.stderr)
        return CONNECTION_REFUSED[name]
    direct = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
    if direct != "*":
        os.environ["no_proxy"] = ",".join(filter(None, [direct, "localhost", *view.host_names]))
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    return os.execv(program, [name, *words])


def _wait_for_broker(arguments: Sequence[str], view: ContainerView) -> None:
    """Wait if a URL names the broker, because a program cannot change ports between attempts."""
    urls = [each for each in arguments if _URL.match(each) and "://" in each]
    while not view.ready():
        try:
            local_arguments("wget", urls, view)
        except ConnectionRefusedError:
            time.sleep(POLL_INTERVAL)
        else:
            return


def local_arguments(name: str, arguments: Sequence[str], view: ContainerView) -> list[str]:
    """Return a program's arguments for this machine. Raises `ConnectionRefusedError`."""
    if name == "nc":
        return _nc_arguments(list(arguments), view)
    words, routes = [], []
    for previous, argument in pairwise(["", *arguments]):
        word = _restored(previous, argument, view)
        url = None if _TEXT_OPTION.fullmatch(previous) else _URL.match(word)
        if url and (url["scheme"] or url["port"]):
            inner = url["host"], int(url["port"] or (443 if url["scheme"] == "https://" else 80))
            if (outer := view.address(*inner)) != inner:
                address = (f"[{outer[0]}]" if ":" in outer[0] else outer[0]) + f":{outer[1]}"
                if name == "curl":  # the URL stays, as a certificate may name its host
                    routes += ["--connect-to", f"{inner[0]}:{inner[1]}:{address}"]
                else:
                    word = word[: url.start("address")] + address + word[url.end() :]
        words.append(word)
    return words + routes


def _restored(previous: str, argument: str, view: ContainerView) -> str:
    """Return an argument in which only the path of a file has the root directory."""
    joined = re.match(r"(--[\w-]+)=|(-[a-zA-Z]+)(?=[@/])", argument)
    prefix, option = (joined[0], joined[1] or joined[2]) if joined else ("", previous)
    value = argument.removeprefix(prefix)
    is_path = re.match(rf"(file://|[\w-]*=[@<])?{re.escape(view.root)}", value)
    is_text = _TEXT_OPTION.fullmatch(option)
    if is_text and value.startswith("@") and option != "--data-raw":
        prefix, value = f"{prefix}@", value[1:]
    elif is_text or not (is_path or _BODY_OPTION.fullmatch(option)):
        return view.original(argument)
    if _BODY_OPTION.fullmatch(option) and view.root:
        if value == "-":
            value = _body_file(sys.stdin.buffer.read, view)
        elif Path(value).is_file() and os.fsencode(view.root) in Path(value).read_bytes():
            value = _body_file(Path(value).read_bytes, view)
    return prefix + value


def _body_file(read: Callable[[], bytes], view: ContainerView) -> str:
    with tempfile.NamedTemporaryFile(prefix="body-", dir=view.root, delete=False) as file:
        file.write(view.original_bytes(read()))
    return file.name


def _nc_arguments(words: list[str], view: ContainerView) -> list[str]:
    if (index := _host_index(words)) is not None:
        host, port = view.address(words[index], int(words[index + 1]))
        words[index : index + 2] = host, str(port)
    return words


def _host_index(words: Sequence[str]) -> int | None:
    pairs = enumerate(pairwise(words))
    return next((i for i, (host, port) in pairs if port.isdecimal() and host[:1] != "-"), None)


def _check_port(words: Sequence[str]) -> int:
    """Act as `nc -z`, with which many scripts wait for the broker."""
    index = _host_index(words)
    if index is None or not any(re.match("-[a-z]*z", each) for each in words):
        print("nc: command not found; without it, only `nc -z HOST PORT` works", file=sys.stderr)
        return 127
    try:
        socket.create_connection((words[index], int(words[index + 1]))).close()
    except OSError, OverflowError:
        return CONNECTION_REFUSED["nc"]
    return 0
