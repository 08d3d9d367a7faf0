"""What the kit changes in the process of a test: the time, and where connections lead."""
