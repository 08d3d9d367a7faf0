"""The commands on a backend, such as Redis or SQS.

A backend has no HTTP API, so `backend_api` handles the commands' requests itself, on a client
connection from `session`. `moving` implements the requests that move messages.
"""
