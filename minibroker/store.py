"""The public import path of `storage.segments.filesystem`, for tests that inject disk failures."""

import sys

from .storage.segments import filesystem

sys.modules[f"{__name__}.filesystem"] = filesystem
