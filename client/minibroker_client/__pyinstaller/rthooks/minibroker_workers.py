"""PyInstaller run-time hook that lets an application run a worker's child processes."""

import os

if "MINIBROKER_FROZEN_MAIN" in os.environ:  # other starts must not pay for the import
    from minibroker_client.workers.execution.frozen import intercept_main_script

    intercept_main_script()
