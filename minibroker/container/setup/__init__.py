"""The set-up of a container, for `minibroker run` and `minibroker serve`.

`sequence` starts the broker (`run_broker`) with the files (`local_container`) and the scripts
(`init_script`) of a `Container`. `serving` then supervises it for `minibroker serve`.
"""
