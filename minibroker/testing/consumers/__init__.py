"""Runs the consumers of the code under test in threads for the duration of a test."""

from .background import Consumers, VHostClients

__all__ = ["Consumers", "VHostClients"]
