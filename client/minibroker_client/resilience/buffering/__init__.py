"""Publish buffering: stores messages until they are confirmed and resends them after
a reconnect.
"""
