"""The broker as a server: the configuration and the process of `minibroker serve`.

`options` merges the flags of `option_table`, the environment, a TOML file and `rabbitmq_conf` into
the `ServeConfig` of `config`. `process` then opens the broker, applies `startup` and `memory`, and
opens the `listeners`. `kit` provides the broker of `--test`.
"""
