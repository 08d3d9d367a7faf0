"""Connects Django to each test's broker, and runs a worker on the test database."""

import sys

import pytest
from django.db import connection


@pytest.fixture(autouse=True)
def celery_broker(broker_url, monkeypatch):
    monkeypatch.setenv("CELERY_BROKER_URL", broker_url)  # overrides Django's settings


@pytest.fixture
def worker(transactional_db, broker_process):
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "-c1", "--without-mingle"]
    database = {"DATABASE_NAME": str(connection.settings_dict["NAME"])}
    return broker_process(command, env=database, consumes=["celery"])
