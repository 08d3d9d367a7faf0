"""Runs handlers: in the event loop, on threads or in child processes."""

from .executor import Executor

__all__ = ["Executor"]
