"""Installation commands for the error messages about missing optional packages.

MiniBroker is not on PyPI, so a command with its name could install an unrelated package. The
commands name the extra's own packages instead.
"""

from __future__ import annotations

REQUIREMENTS = {
    "azure": ("azure-identity>=1.15", "azure-servicebus>=7.15,<8"),
    "brotli": ("brotli>=1.2",),
    "management": ("anyio>=4", "PyYAML>=6.0.3", "starlette>=0.48", "uvicorn>=1", "websockets>=17"),
    "mongodb": ("pymongo>=4.15.2",),
    "nats": ("nats-py>=2.17,<3", "nkeys>=0.2.1"),
    "postgresql": ("psycopg[binary]>=3.2.10",),
    "redis": ("redis>=5.1,<9",),
    "sqs": ("boto3>=1.41",),
    "yaml": ("PyYAML>=6.0.3",),
}
"""Copied from pyproject.toml, because a frozen program has no package metadata."""


def install_command(name: str) -> str:
    """Return the pip command that installs an extra's packages, or else the package `name`."""
    return " ".join(["pip install", *(f'"{each}"' for each in REQUIREMENTS.get(name, [name]))])


def incompatible_library(package: str, tested: str, cause: Exception) -> ImportError:
    """Return the error for a library whose private API differs from that of version `tested`."""
    return ImportError(
        f"MiniBroker does not support the installed version of {package} ({cause}). Upgrade "
        f"MiniBroker, or run: {install_command(f'{package}=={tested}.*')}"
    )
