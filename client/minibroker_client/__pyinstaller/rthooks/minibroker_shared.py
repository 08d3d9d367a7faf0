"""PyInstaller run-time hook that lets an application start the broker of a shared directory."""

from minibroker.shared import freeze_support

freeze_support()
