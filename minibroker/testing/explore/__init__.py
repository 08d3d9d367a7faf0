"""Fault exploration: reruns a passing test with one realistic failure at each distinct point.

`explorer` has the algorithm, `trial` observes one run, and `pytest_plugin` connects both to pytest.
"""
