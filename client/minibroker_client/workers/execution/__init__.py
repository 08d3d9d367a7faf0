"""Runs handlers: in the event loop, on threads or in child processes.

`executor` has the interface, which returns one of the `results`. `local` implements it with
`threads`. `processes` implements it with a pool of children, which run `child_main` and exchange
the records of `protocol`.
"""
