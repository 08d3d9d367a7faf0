"""Finds the exceptions of jobs, Celery tasks and FastStream handlers, which workers only log."""
