"""The former path of `workers.rpc.client`."""

from ...workers.rpc.client import *  # noqa: F403 -- re-exports the whole module
