"""Stand-ins for `rabbitmqctl`, `rabbitmq-diagnostics`, `rabbitmq-plugins` and `rabbitmq-server`.

`launchers` writes an executable for each tool and for `rabbitmqadmin`, which calls `main`. The
`commands` reach a broker that was started with `--ctl-dir` through `client`. In the broker's
process, `endpoint` passes their requests to `managed_node`. See docs/server/rabbitmq-tools.md.
"""
