"""Runs the consumers of the code under test in threads for the duration of a test."""

from .background import Clients, Consumers, ConsumerThread, VHostClients

__all__ = ["Clients", "ConsumerThread", "Consumers", "VHostClients"]
