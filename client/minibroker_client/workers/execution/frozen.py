"""Lets a worker's child processes start in an application that PyInstaller has frozen.

Such an application has no separate interpreter, so `multiprocessing` starts a second copy of it. A
child needs the handlers in the main script, but must skip `if __name__ == "__main__":`. The script
is not importable: the bootloader runs it after the run-time hooks. A profile function therefore
intercepts its start, and runs it under the name that `multiprocessing` uses when it is not frozen.
"""

from __future__ import annotations

import os
import sys
from types import FrameType

MAIN_SCRIPT = "MINIBROKER_FROZEN_MAIN"
"""The environment variable with which the parent names its main script."""
TRACKER_COMMAND = "from multiprocessing.resource_tracker import"


def name_main_script() -> None:
    """Pass the name of the main script to the processes that `multiprocessing` starts."""
    os.environ[MAIN_SCRIPT] = _script_of(vars(sys.modules["__main__"]))


def intercept_main_script() -> None:
    """In a process that `multiprocessing` has started, replace the run of the main script."""
    is_resource_tracker = any(each.startswith(TRACKER_COMMAND) for each in sys.argv)
    is_child = sys.argv[1:2] == ["--multiprocessing-fork"]
    if MAIN_SCRIPT not in os.environ or not (is_child or is_resource_tracker):
        return
    main = vars(sys.modules["__main__"])

    def on_event(frame: FrameType, _event: str, _argument: object) -> None:
        if frame.f_back is None and _script_of(frame.f_globals) == os.environ[MAIN_SCRIPT]:
            sys.setprofile(None)
            import multiprocessing  # noqa: PLC0415 -- only a child needs it

            if is_child:
                main["__name__"] = "__mp_main__"
                # As in `multiprocessing`, a script without the guard then fails to start children.
                process = multiprocessing.current_process()
                vars(process)["_inheriting"] = True
                exec(frame.f_code, main)
            multiprocessing.freeze_support()  # PyInstaller's version also runs the tracker

    sys.setprofile(on_event)


def _script_of(namespace: dict[str, object]) -> str:
    return os.path.basename(str(namespace.get("__file__")))  # noqa: PTH119 -- pathlib is slow to import
