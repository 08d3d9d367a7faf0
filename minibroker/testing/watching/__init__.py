"""Records a test broker's activity: each publish and the later history of each message."""

from .client_errors import SentError, tells_errors
from .recorder import Recorder
from .trail import Step, Trail
from .watcher import RecordingWatcher

__all__ = ["Recorder", "RecordingWatcher", "SentError", "Step", "Trail", "tells_errors"]
