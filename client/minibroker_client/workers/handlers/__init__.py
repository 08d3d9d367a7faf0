"""A handler's settings and error rules, and the `progress` function that it may call."""
