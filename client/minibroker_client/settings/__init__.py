"""Connection settings: URL parsing, connection parameters and transport options."""
