"""Checks that the source tree does not depend on a particular machine or network.

The check rejects machine-specific absolute paths, package index options, URLs whose host is not in
`HOSTS`, and commands or dependency lists that would fetch MiniBroker from PyPI, where it is not.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from tree import name_of, tree_files

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["problems"]

# Home directories and other machine-specific folders. The patterns are split so that the check does
# not match its own source. Bitnami's folder is the same in every container of that image.
MACHINE_PATH = re.compile(
    r"(?<![\w./~$}])/(home|root|Users|work|opt(?!/bitnami/|/rabbitmq)|mnt)" + r"/[\w.]"
)
INDEX_OPTION = re.compile(r"--(extra-)?index" + r"-url|--find" + r"-links|\bindex" + r"-url\s*=")
# The name as a requirement: not a part of a path, and not followed by `@` and a URL.
FROM_PYPI = re.compile(
    r"(pipx? install|pipx run|uv add|uv tool install|uvx|poetry add|^(dependencies|dev) =)[^`#&;]*"
    r"""[ "']minibroker(\[[^]]*\])?+(?![\w./-]| ?@)"""
)
URL = re.compile(r"https?://(?:[^\s/@]*@)?([A-Za-z0-9.-]+\.[A-Za-z]{2,})")

HOSTS = frozenset(
    {
        "docs.celeryq.dev",
        "docs.python.org",
        "editorconfig.org",
        "example.com",
        "example.org",
        "github.com",
        "keepachangelog.com",
        "schemas.microsoft.com",  # the XML namespace of the Service Bus management API
        "semver.org",
        "www.amqp.org",
        "www.rabbitmq.com",
        "www.w3.org",  # the SVG namespace
    }
)

# The suffixes of text files. Files with any other suffix are skipped.
TEXT = {
    ".cfg",
    ".css",
    ".go",
    ".html",
    ".ini",
    ".java",
    ".js",
    ".json",
    ".md",
    ".php",
    ".py",
    ".rb",
    ".sh",
    ".toml",
    ".txt",
    ".yaml",
    ".yml",
}


def problems(root: Path) -> list[str]:
    """Return a problem for each machine-specific path, package index and unlisted host."""
    found: list[str] = []
    for path in tree_files(root):
        if path.suffix and path.suffix not in TEXT:
            continue
        text = path.read_text(encoding="utf-8", errors="replace")  # may be binary if no suffix
        for number, line in enumerate(text.splitlines(), start=1):
            found += [f"{name_of(path, root)}:{number}: {problem}" for problem in _in_line(line)]
    return found


def _in_line(line: str) -> list[str]:
    found = []
    if match := MACHINE_PATH.search(line):
        found.append(f"machine-specific path: {line[match.start() :][:40].split(maxsplit=1)[0]}")
    if INDEX_OPTION.search(line):
        found.append("package index option; configure the index on the machine instead")
    if FROM_PYPI.search(line):
        found.append("MiniBroker is not on PyPI; install it from a checkout, a wheel or a git URL")
    found += [f"{host} is not an allowed host" for host in URL.findall(line) if host not in HOSTS]
    return found
