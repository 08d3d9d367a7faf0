"""Packages built on Kombu, and how to run their tests with `minibroker_client` instead.

Data only, like `catalogue`. Kombu is not available while they run.
"""

from __future__ import annotations

from .catalogue import CHECKOUT, DEPENDENCIES, Suite, local_file

__all__ = ["PACKAGES"]


def _urls(host: str, port: int) -> dict[str, str]:
    return {
        **CHECKOUT,
        "BROKER_URL": f"amqp://guest:guest@{host}:{port}//",
        "NOTIFY_TRANSPORT_URL": f"rabbit://guest:guest@{host}:{port}/",
        "RPC_TRANSPORT_URL": f"rabbit://guest:guest@{host}:{port}/",
    }


PACKAGES = (
    Suite(
        "taskflow",
        "6.5.0",
        ("taskflow/tests/unit/worker_based",),
        110,
        _urls,
        requirements=(
            *("testtools", "testscenarios", "oslotest", "sqlalchemy", "etcd3gw", "kazoo", "redis"),
            *DEPENDENCIES,
        ),
        replaces_kombu=True,
    ),
    Suite(
        "python-socketio",
        "5.20.1",
        ("tests/test_kombu_manager.py",),
        4,
        _urls,
        requirements=("redis", *DEPENDENCIES),
        files={"tests/test_kombu_manager.py": local_file("kombu_manager.py")},
        replaces_kombu=True,
    ),
    Suite(
        "oslo.messaging",
        "18.4.0",
        ("oslo_messaging/tests/functional/test_functional.py",),
        19,
        _urls,
        # One test requires a second service, and the other 205 messages within two seconds.
        options=("-k", "not Metrics and not simple_batch"),
        requirements=(
            *("testtools", "testscenarios", "oslotest", "pifpaf", "eventlet"),
            *DEPENDENCIES,
        ),
        replaces_kombu=True,
    ),
)
