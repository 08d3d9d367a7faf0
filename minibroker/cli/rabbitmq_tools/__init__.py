"""The command that installs the stand-ins for RabbitMQ's tools."""
