"""Record the traffic between clients and a broker, and replay the published messages.

A proxy forwards the bytes and reports events. A trace stores the events in a file.
"""

from __future__ import annotations

from . import events
from .events import Event
from .playback import Selection, Topology, paced, publishes
from .proxy import HostedProxy, ProxySettings, RecordingProxy
from .trace import Header, Trace, TraceError, TraceWriter, read_trace

__all__ = [
    "Event",
    "Header",
    "HostedProxy",
    "ProxySettings",
    "RecordingProxy",
    "Selection",
    "Topology",
    "Trace",
    "TraceError",
    "TraceWriter",
    "events",
    "paced",
    "publishes",
    "read_trace",
]
