"""The former path of `minibroker.snapshots`."""

from ...snapshots import *  # noqa: F403 -- re-exports the whole module
