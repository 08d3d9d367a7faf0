"""Utilities shared by all packages: URLs, user files, warnings, failure logging and locking."""
