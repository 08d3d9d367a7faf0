"""Reads the conversations in `conversations/` and plays them against a server.

    == name                          starts a conversation, in an empty virtual host named VHOST
    > SEND a:1, b:2 | body           a frame from the client
    > raw SEND<LF><LF><NUL>          bytes from the client; <x*300> repeats a character
    > open                           opens the socket without logging in
    > drop                           closes the socket
    < RECEIPT receipt-id:1           a frame from the server; `ERROR *` matches any ERROR
    < closed                         the server closes the socket
    b> ...   b< ...                  the same for another client
    amqp> ready("q")   amqp< 1       a call of `AmqpSide`, and its result if it has one
    +name < ...   -name < ...        a line only for MiniBroker, or only for RabbitMQ: see
                                     differences.py

A client whose first line is not `open`, CONNECT or STOMP logs in with STOMP 1.2. At the end, each
remaining client must receive the receipt for a DISCONNECT and nothing else. The order of headers
with different names is ignored, and so is the order of frames of different subscriptions.
"""

from __future__ import annotations

import re
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path

from ...support.waiting import TIMEOUT, wait_until
from .amqp_side import AmqpSide
from .raw_stomp import CLOSED, RawStomp

LINE = re.compile(r"(?:([+-])(\S+) )?(\w*)([<>]) (.*)")
LOGIN = "CONNECT accept-version:1.2, host:VHOST, login:guest, passcode:guest"
FILES = sorted((Path(__file__).parent / "conversations").glob("*.txt"))


@dataclass(slots=True)
class Step:
    """One client's action, and the replies that each client then receives."""

    client: str
    action: str
    replies: dict[str, list[str]] = field(default_factory=dict)


def read_conversations() -> dict[str, list[str]]:
    """Return the lines of each conversation by its name."""
    found = {}
    for file in FILES:
        for text in re.split(r"(?m)^== ", file.read_text(encoding="utf-8"))[1:]:
            name, *lines = text.splitlines()
            key = f"{file.stem}-{name.replace(' ', '_')}"
            assert key not in found
            found[key] = [line for line in lines if line and not line.startswith("#")]
    return found


def steps_for(kind: str, lines: list[str]) -> list[Step]:
    """Return the steps of a conversation with `"minibroker"` or `"rabbitmq"`."""
    steps = []
    for line in lines:
        sign, _, client, direction, text = LINE.fullmatch(line).groups()
        if sign == ("-" if kind == "minibroker" else "+"):
            continue
        if direction == ">":
            steps.append(Step(client, text))
        else:
            steps[-1].replies.setdefault(client, []).append(text)
    return steps


def _comparable(frames: list[str]) -> list[str]:
    def with_sorted_headers(frame: str) -> str:
        head, bar, body = frame.partition(" | ")
        command, _, headers = head.partition(" ")
        ordered = sorted(headers.split(", "), key=lambda header: header.partition(":")[0])
        return f"{command} {', '.join(ordered)}{bar}{body}"

    def subscription(frame: str) -> list[str]:
        return re.findall(r"^MESSAGE .*?message-id:([^@]*)", frame)

    return sorted(map(with_sorted_headers, frames), key=subscription)


class Player(ExitStack):
    """The connections of one conversation."""

    def __init__(self, stomp_port: int, amqp_port: int, vhost: str) -> None:
        super().__init__()
        self._stomp_port, self._amqp_port, self._vhost = stomp_port, amqp_port, vhost
        self._clients: dict[str, RawStomp] = {}
        self._sessions: dict[str, str] = {}
        self._generated: dict[str, str] = {}
        """The placeholder of each queue name that the server has generated."""
        self._amqp: AmqpSide | None = None

    def play(self, steps: list[Step]) -> None:
        """Perform the steps and check the replies."""
        for step in steps:
            if step.client == "amqp":
                self._check_call(step.action, step.replies.get("amqp", [None])[0])
            else:
                self.send(step.client, step.action)
            for name, expected in step.replies.items():
                if name != "amqp":
                    self._check_frames(name, expected, step.action)
        for name in list(self._clients):
            if name not in self._sessions:
                self._log_in(name)
            self.send(name, "DISCONNECT receipt:end")
            self._check_frames(name, ["RECEIPT receipt-id:end", CLOSED], "the last step")

    def send(self, name: str, action: str) -> None:
        """Perform a STOMP client's action."""
        if name not in self._clients:
            self._clients[name] = RawStomp(self._stomp_port)
            self.callback(self._clients[name].close)
            if not action.startswith(("open", "CONNECT", "STOMP")):
                self._log_in(name)
        if action == "drop":
            self._forget(name).close()
        elif action != "open":
            self._clients[name].send(self._expand(action, name))

    def receive(self, name: str) -> str:
        """Return a client's next frame, with placeholders for the values that vary."""
        frame = self._clients[name].receive()
        if frame == CLOSED:
            self._forget(name)
        elif frame.startswith("CONNECTED"):
            self._sessions[name] = re.search(r"session:(session-[\w-]+)", frame)[1]
            frame = re.sub(r"server:[^,]+", "server:SERVER", frame)
        return self._normalize(frame, name)

    def call(self, action: str) -> str | None:
        """Make an AMQP call and return its result."""
        if self._amqp is None:
            self._amqp = AmqpSide(self._amqp_port, self._vhost)
            self.callback(self._amqp.close)
        result = self._amqp.evaluate(self._expand(action, "amqp"))
        return result and self._normalize(result, "amqp")

    def _check_call(self, action: str, expected: str | None) -> None:
        if action.startswith("ready("):  # acks and disconnections take effect asynchronously
            with suppress(AssertionError):
                wait_until(lambda: self.call(action) == expected, timeout=TIMEOUT)
        received = self.call(action)
        assert received == expected, f"{action}\nexpected: {expected}\nreceived: {received}"

    def _check_frames(self, name: str, expected: list[str], action: str) -> None:
        received = []
        with suppress(TimeoutError):
            while len(received) < len(expected) and CLOSED not in received:
                received.append(self.receive(name))
        shown = "\n".join([f"after {action}", "expected:", *expected, "received:", *received])
        if "ERROR *" in expected:
            received = [re.sub(r"^ERROR .*message:.*", "ERROR *", each) for each in received]
        assert _comparable(received) == _comparable(expected), shown

    def _log_in(self, name: str) -> None:
        self.send(name, LOGIN)
        reply = self.receive(name)
        assert reply.startswith("CONNECTED"), reply

    def _forget(self, name: str) -> RawStomp:
        self._sessions.pop(name, None)
        return self._clients.pop(name)

    def _placeholders(self, name: str) -> dict[str, str]:
        session = {self._sessions[name]: "SESSION"} if name in self._sessions else {}
        return {self._vhost: "VHOST", **session, **self._generated}

    def _expand(self, text: str, name: str) -> str:
        """Replace placeholders in one pass, because a generated name can start with another one."""
        values = {placeholder: value for value, placeholder in self._placeholders(name).items()}
        pattern = "|".join(map(re.escape, sorted(values, key=len, reverse=True)))
        return re.sub(pattern, lambda found: values[found[0]], text)

    def _normalize(self, text: str, name: str) -> str:
        for prefix, rest in re.findall(r"(amq\.gen-|stomp-subscription-)([\w-]{22})", text):
            self._generated.setdefault(prefix + rest, f"{prefix}{len(self._generated) + 1}")
        for value, placeholder in self._placeholders(name).items():
            text = text.replace(value, placeholder)
        return text
