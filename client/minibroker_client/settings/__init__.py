"""What a program says of a connection: its URL, its parameters, its transport options."""
