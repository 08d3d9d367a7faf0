"""The former path of `container.rabbitmq_tools.main`, which installed launchers import."""

from ...container.rabbitmq_tools.main import main

__all__ = ["main"]
