"""Fault exploration: reruns a passing test with one realistic failure at each distinct point.

`explorer` has the algorithm, `trial` observes one run, `diagnosis` explains a failed run, and
`findings` combines the results of all tests. The `pytest_` modules connect them to pytest, and
`cli/run/exploration` to a test command.
"""
