# `make hooks` installs these. They use the tools in .venv, so they have the same versions as in
# `make check`. The type checkers and the site are too slow for a commit hook.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --force-exclude
        language: system
        types: [python]
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --check --force-exclude
        language: system
        types: [python]
      - id: imports
        name: import contracts
        entry: sh -c '.venv/bin/lint-imports && .venv/bin/lint-imports .ci/runtime-imports.toml'
        language: system
        types_or: [python, toml]
        pass_filenames: false
      - id: rules
        name: project checks
        entry: .venv/bin/python tools/run_all.py
        language: system
        always_run: true
        pass_filenames: false
