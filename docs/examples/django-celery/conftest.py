"""Creates the test database. With pytest-django, this file is not needed."""

from collections.abc import Iterator

import django
import pytest
from django.test.utils import (
    setup_databases,
    setup_test_environment,
    teardown_databases,
    teardown_test_environment,
)

import shop  # noqa: F401 -- sets DJANGO_SETTINGS_MODULE

django.setup()


@pytest.fixture(scope="session", autouse=True)
def database() -> Iterator[None]:
    setup_test_environment()
    databases = setup_databases(verbosity=0, interactive=False)
    yield
    teardown_databases(databases, verbosity=0)
    teardown_test_environment()
