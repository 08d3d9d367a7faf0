"""Routing explanations: where a message would go, and why each binding matches or not.

`explain` reads a virtual host without changing it.
"""

from .records import BindingReport, Explanation, HoldReport, Hop, QueueReport
from .walk import explain, explain_message

__all__ = [
    "BindingReport",
    "Explanation",
    "HoldReport",
    "Hop",
    "QueueReport",
    "explain",
    "explain_message",
]
