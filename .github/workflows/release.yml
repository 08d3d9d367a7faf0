# Builds the files of a release and attaches them to the workflow run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  full:
    uses: ./.github/workflows/full.yml

  build:
    needs: full
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: make dist docs PYTHON=python
      - name: Check that the tag matches the version and the changelog
        run: |
          version=${GITHUB_REF_NAME#v}
          ls "dist/minibroker-$version-py3-none-any.whl"
          grep --fixed-strings --line-regexp "## $version" docs/changelog.md
      - uses: actions/upload-artifact@v5
        with:
          name: distributions
          path: dist
          if-no-files-found: error
      - uses: actions/upload-artifact@v5
        with:
          name: site
          path: build/site
          if-no-files-found: error
