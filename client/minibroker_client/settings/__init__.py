"""What an application specifies: URLs, connection parameters, options and keyword arguments."""
