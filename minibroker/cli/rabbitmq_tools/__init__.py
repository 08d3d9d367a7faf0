"""The documented command and function that install the stand-ins for RabbitMQ's tools."""

from ...container.rabbitmq_tools.launchers import install

__all__ = ["install"]
