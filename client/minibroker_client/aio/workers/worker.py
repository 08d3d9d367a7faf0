"""The former path of `workers.worker`."""

from ...workers.worker import *  # noqa: F403 -- re-exports the whole module
