"""Applies the server's settings to a client's login, in every protocol."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..model.users import GUEST
from .sasl import LoginRefused, Peer, authenticate, mechanisms
from .settings import ServerSettings

if TYPE_CHECKING:
    from ..broker.broker import Broker


@dataclass(slots=True, eq=False)
class Authenticator:
    """Decides which SASL mechanisms one client may use, and verifies its response."""

    broker: Broker
    settings: ServerSettings
    peer: Peer
    log: Callable[..., None]

    @property
    def anonymous_user(self) -> str:
        """The user for SASL ANONYMOUS logins, or an empty string if they are disabled (8).

        RabbitMQ logs such a client in as `guest` with the password `guest`, so changing that
        password disables anonymous logins.
        """
        name = self.settings.anonymous_user
        if name == GUEST and self.broker.users.guest_password_changed:
            return ""
        return name if self.broker.profile.anonymous_login else ""

    @property
    def mechanisms(self) -> list[str]:
        """The SASL mechanisms to offer to the client."""
        return mechanisms(self.peer, self.anonymous_user).split()

    def authenticate(self, mechanism: str, response: bytes) -> str:
        """Return the client's user name, or log the failure. Raises as `sasl.authenticate` does."""
        try:
            return authenticate(
                mechanism, response, self.broker.users, self.peer, self.anonymous_user
            )
        except LoginRefused as error:
            self.log("login refused", user=error.user, reason=error.reason)
            raise
