"""What the kit changes in the process of a test: the time, where connections lead, and pika."""
