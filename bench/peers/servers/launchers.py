"""The server launchers of the test suite, which is not an installed package."""

from importlib import import_module

_rabbitmq = import_module("tests.support.servers.rabbitmq")
RabbitMQServer, rabbitmq_command = _rabbitmq.RabbitMQServer, _rabbitmq.rabbitmq_command
MiniBrokerServer = import_module("tests.support.servers.serve").MiniBrokerServer
free_ports = import_module("tests.support.ports").free_ports
