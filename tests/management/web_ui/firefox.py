"""Drives Debian's Firefox through its Marionette protocol. Playwright requires a patched build."""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from ...support.installed import require_command
from ...support.waiting import wait_until
from .browser import TIMEOUT

PREFERENCES = {
    "marionette.port": 0,
    # Firefox must not contact Mozilla's services.
    "network.dns.disabled": True,
    "network.proxy.type": 0,
}


class Firefox:
    """A WebDriver session. Elements are selected by XPath, and each lookup waits for its match."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._receive()  # the greeting
        self.send("NewSession", timeouts={"implicit": TIMEOUT})

    def send(self, command: str, **parameters: object) -> Any:
        """Run a WebDriver command, and return its result."""
        request = json.dumps([0, 0, f"WebDriver:{command}", parameters]).encode()
        self._stream.write(b"%d:%s" % (len(request), request))
        self._stream.flush()
        _, _, error, result = self._receive()
        assert error is None, error["message"]
        return result

    def _receive(self) -> Any:
        length = b""
        while (digit := self._stream.read(1)).isdigit():
            length += digit
        return json.loads(self._stream.read(int(length)))

    def find(self, xpath: str) -> str:
        """Return the ID of the first matching element."""
        found = self.send("FindElements", using="xpath", value=xpath)
        assert found, self.send("ExecuteScript", script="return document.body.innerText")["value"]
        (element,) = found[0].values()
        return str(element)

    def click(self, xpath: str) -> None:
        """Click an element with the pointer."""
        self.send("ElementClick", id=self.find(xpath))

    def fill(self, label: str, text: str) -> None:
        """Type into the field with this label."""
        field = self.find(f"//*[@id = //label[. = '{label}']/@for]")
        self.send("ElementSendKeys", id=field, text=text)


@contextmanager
def running_firefox(profile: Path) -> Iterator[Firefox]:
    """Start a headless Firefox with an empty profile directory."""
    lines = [f'user_pref("{name}", {json.dumps(value)});' for name, value in PREFERENCES.items()]
    (profile / "user.js").write_text("\n".join(lines))
    command = [require_command("firefox-esr"), "--headless", "--marionette", "--no-remote"]
    port_file = profile / "MarionetteActivePort"
    with subprocess.Popen([*command, "--profile", profile], env={"HOME": str(profile)}) as process:
        try:
            wait_until(lambda: port_file.exists() and port_file.read_text(), timeout=60)
            address = "127.0.0.1", int(port_file.read_text())
            with socket.create_connection(address, 60) as client, client.makefile("rwb") as stream:
                yield Firefox(stream)
        finally:
            process.terminate()
