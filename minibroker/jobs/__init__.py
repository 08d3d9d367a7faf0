"""The conventions that make a message a job, which the client and the broker share.

A job is an ordinary message. Its state follows from the queue or exchange that holds it (`names`),
and a worker records its failures in `headers`. A client lists and changes jobs with `requests`, if
the broker announces the `features` for that. Unique jobs and results are publishes that have
`conditions`. docs/design/architecture.md traces the path of a job.
"""
