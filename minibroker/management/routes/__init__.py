"""What answers each path: a module for each subject, with its table `RESOURCES` at the end."""
