"""Fault exploration: reruns a passing test with one realistic failure at each distinct point.

`explorer` has the algorithm, and `trial` observes one run. `verdict` decides what a failed run
means, and `diagnosis` explains it. `findings` and `proof` combine the results of all tests. The
`pytest_` modules connect them to pytest, and `cli/run/exploration` to a test command.
"""
