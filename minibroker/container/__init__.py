"""The imitation of RabbitMQ's container and tools, for `up`, `run` and Testcontainers.

`compose` translates a Compose file into the `Container` of `description`, and `setup` provides its
files and runs its scripts. The broker runs in `server_process`, or in `server_thread` for the
`reruns` of fault exploration. `rabbitmq_tools` and `rabbitmqadmin` are the tools on its `PATH`.
`project` finds, starts and stops the broker of `minibroker up`.
"""
