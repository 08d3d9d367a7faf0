"""Where a message would go, and why: every binding on the way, matched or not.

`explain` asks a virtual host, and changes nothing in it.
"""

from .records import Alternate, BindingReport, Explanation, HoldReport, Hop, QueueReport
from .walk import explain

__all__ = [
    "Alternate",
    "BindingReport",
    "Explanation",
    "HoldReport",
    "Hop",
    "QueueReport",
    "explain",
]
