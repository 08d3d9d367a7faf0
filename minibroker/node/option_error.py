"""The error for an invalid option. Unlike `option_table`, this module is quick to import."""

from __future__ import annotations


class OptionError(ValueError):
    """An option is invalid. The message names the option, its origin and its value."""
