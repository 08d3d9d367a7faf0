"""A `job` that a worker has received, and what the broker stores about it.

`policy` decides what happens to the job, and `outcomes` publishes the result to one of the
handler's `queues`. The other modules each add a handler option: `crashes` for `max_crashes`,
`batches` for `batch`, and `tracking` with its `reports` and `schedules` for `keep` and `schedule`.
"""
