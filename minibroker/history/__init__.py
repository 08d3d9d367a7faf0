"""The message history: a broker's most recent messages, each with the steps of its journey.

The model reports to `observers`, which turn each report into a small event. `buffer` holds the
events until the history is read; `builder` then applies them to the trails in `store`. The test kit
uses the same classes, but applies each event immediately. See docs/design/model.md.
"""

from .message_history import MessageHistory
from .records import DeathRecord, PublishRecord
from .trail import Step, Trail

__all__ = ["DeathRecord", "MessageHistory", "PublishRecord", "Step", "Trail"]
