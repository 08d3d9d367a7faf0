"""What happens in a broker, as it happens: who published what, and what became of it."""

from .client_errors import SentError, tells_errors
from .recorder import Recorder
from .trail import Step, Trail
from .watcher import RecordingWatcher

__all__ = ["Recorder", "RecordingWatcher", "SentError", "Step", "Trail", "tells_errors"]
