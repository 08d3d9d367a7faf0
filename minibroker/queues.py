"""The public import path of the queue types, which are defined in `model.queues`."""

from .model.queues import *  # noqa: F403 -- re-exports the whole module
from .model.queues import __all__  # noqa: F401 -- re-exports the list of names
