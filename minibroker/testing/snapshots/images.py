"""The former path of `snapshots.images`, which pickled snapshots name."""

from ...snapshots.images import *  # noqa: F403 -- re-exports the whole module
