"""The set-up of a container, for `minibroker run` and `minibroker serve`.

`setup_options` produces a `Container`, and `sequence` starts the broker with it. Every start of
`serve` imports `setup_options`, which therefore defers its own imports.
"""
