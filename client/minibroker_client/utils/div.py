"""An emergency dump of state that would be lost when the process exits."""

from __future__ import annotations

import logging
import os
import pickle
from collections.abc import Callable
from pprint import pformat
from tempfile import mkstemp
from typing import Any

__all__ = ["emergency_dump_state"]

logger = logging.getLogger(__name__)


def emergency_dump_state(
    state: Any,
    open_file: Callable[[str, str], Any] = open,
    dump: Callable[..., object] | None = None,
    stderr: Any = None,
) -> str:
    """Write `state` to a new temporary file and return the file's path.

    The path is also logged, or written to `stderr` if that is given. The state is pickled, or
    written in text mode by `dump(state, file, protocol=0)`. If that fails, its `pprint` form is
    written instead.
    """
    descriptor, path = mkstemp()
    os.close(descriptor)
    text = f"emergency state dump: writing to {path}"
    if stderr is None:
        logger.error(text)
    else:
        stderr.write(f"{text}\n")
    with open_file(path, "wb" if dump is None else "w") as file:
        try:
            (dump or pickle.dump)(state, file, protocol=0)
        except Exception:
            logger.exception("cannot serialize the state, writing it as text instead")
            file.seek(0)
            file.truncate()
            shown = pformat(state)
            file.write(shown.encode() if dump is None else shown)
    return path
