"""A job client's connections: in an event `loop`, or in the thread of the `caller`."""
