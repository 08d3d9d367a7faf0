"""The HTTP API's handlers: one module per subject, each ending in a `RESOURCES` table."""
