"""Persistent storage: the append-only log, its journal records, commits and offline inspection."""
