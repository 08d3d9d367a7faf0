"""Properties that bypass the broker's validation."""

from minibroker import Properties


def unchecked(**values):
    """Return properties as an in-process consumer leaves them if it changes and requeues them."""
    properties = Properties(**values)
    properties.checked = True
    return properties
