name: Full run

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # .ci/run installs Debian 12 packages, as root.
    container:
      image: python:3.14-bookworm
      options: --init # reaps the orphans of the processes that tests kill
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # a test runs the released client
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the other Python version
        run: pip install uv && uv python install 3.15
      - run: PYTHON=python3.14 .ci/run --full
