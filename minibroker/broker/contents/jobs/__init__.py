"""Lists and cancels the jobs that wait for a work queue. `model.jobs` defines where they wait.

Each operation is a generator that yields after a bounded amount of work. The broker lock must be
held while it runs, and may be released at each `yield`.
"""
