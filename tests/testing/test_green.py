"""The test kit in a process that eventlet or gevent has patched."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from ..support.platforms import WINDOWS

pytestmark = pytest.mark.integration

PATCHES = {
    "eventlet": "import eventlet; eventlet.monkey_patch()",
    "gevent": "from gevent import monkey; monkey.patch_all()",
}


@pytest.mark.sample(1)
@pytest.mark.parametrize("when", ["start", "module"])
@pytest.mark.parametrize("library", PATCHES)
def test_suite_passes_whether_patched_before_or_after_the_plugin_loads(tmp_path, library, when):
    if find_spec(library) is None or find_spec("amqp") is None:
        pytest.skip(f"requires {library} and amqp")
    shutil.copy(Path(__file__).with_name("green_suite.py"), tmp_path / "test_it.py")
    first = PATCHES[library] if when == "start" else "pass"
    done = subprocess.run(
        [
            *(sys.executable, "-c", f"{first}; import pytest; raise SystemExit(pytest.main())"),
            *("-p", "minibroker", "-p", "no:cacheprovider", "--assert=plain", "-q"),
            *("--minibroker-localhost", "--minibroker-strict", "-o", "minibroker_timeout=30"),
        ],
        cwd=tmp_path,
        env={
            **os.environ,
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            # On Windows, eventlet's resolver imports Trio, which `monkey_patch` cannot inspect.
            "EVENTLET_NO_GREENDNS": "yes" if WINDOWS else "no",
            "LIBRARY": library,
            "PATCH": when,
            "PATCH_CODE": PATCHES[library],
        },
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert "\n9 passed" in done.stdout, done.stdout + done.stderr
    assert done.returncode == 0, done.stdout
    assert "Traceback" not in done.stderr
