"""The asyncio connections and consumers of workers and job clients, and their options."""
