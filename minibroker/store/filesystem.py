"""The former path of `storage.segments.filesystem`."""

from ..storage.segments.filesystem import *  # noqa: F403 -- re-exports the whole module
