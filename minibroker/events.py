"""The events that a broker sends to a connection, other than deliveries.

Events wait in the connection's delivery queue, in order with the deliveries, until the connection
drains them. Treat them as immutable.
"""

from .model.events import Blocked, Cancelled, ChannelClosed, Confirmed, Returned, Unblocked

__all__ = ["Blocked", "Cancelled", "ChannelClosed", "Confirmed", "Returned", "Unblocked"]
