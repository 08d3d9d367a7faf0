"""Creates the virtual hosts of tests that need a second one."""

from __future__ import annotations


def new_vhost(broker, name):
    """Create a virtual host, and return the test kit's view of it."""
    broker.add_vhost(name)
    return broker.at(name)
