"""The caller's side. `client` and `blocking_client` have the public classes.

They use `sender` to send jobs, `job_control` to list and change them, and `calls` for RPC.
"""
