"""Finds the exceptions of Celery tasks and FastStream handlers, which those frameworks only log."""
