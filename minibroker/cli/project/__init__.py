"""The commands that manage a project's broker: `up`, `down`, `restart`, `ps` and `logs`.

`arguments` has their shared arguments. `settings` resolves those of a start, and `stored_command`
repeats them later.
"""
