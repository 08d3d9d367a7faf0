"""Operator actions on PostgreSQL, performed with psycopg instead of the driver."""

from minibroker_client.backends.postgresql.parameters import libpq_parameters

from ....support.installed import require_module


def run(address, statement, *values):
    """Run a statement in which `{schema}` is the address's schema, and return its rows."""
    schema = f'"{address.options.get("prefix", "minibroker")}"'
    with require_module("psycopg").connect(**libpq_parameters(address)) as connection:
        cursor = connection.execute(statement.replace("{schema}", schema), values or None)
        return cursor.fetchall() if cursor.description else []


def erase(address):
    """Drop the address's schema."""
    run(address, "DROP SCHEMA IF EXISTS {schema} CASCADE")


def delete_queue(address, queue):
    """Delete a queue's rows, which are its only resources. Its topology entry stays."""
    run(address, "DELETE FROM {schema}.messages WHERE queue = %s", queue)
