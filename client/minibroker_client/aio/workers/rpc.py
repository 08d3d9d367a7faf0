"""The former path of `workers.sending.client`."""

from ...workers.sending.client import *  # noqa: F403 -- re-exports the whole module
