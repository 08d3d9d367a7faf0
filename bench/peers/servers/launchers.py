"""The server launchers of the test suite, which is not an installed package."""

from importlib import import_module

_rabbitmq = import_module("tests.support.servers.rabbitmq")
RabbitMQServer, rabbitmq_command = _rabbitmq.RabbitMQServer, _rabbitmq.rabbitmq_command
FAST_CTL_ENVIRONMENT = _rabbitmq.FAST_CTL_ENVIRONMENT
_serve = import_module("tests.support.servers.serve")
MiniBrokerServer, CliProcess = _serve.MiniBrokerServer, _serve.CliProcess
ServerProcess = import_module("tests.support.servers.process").ServerProcess
_backends = import_module("tests.support.servers.backends")
BackendServer, MosquittoServer = _backends.BackendServer, _backends.MosquittoServer
NatsServer = _backends.NatsServer
THIRD_PARTY = import_module("tests.support.servers.kinds").THIRD_PARTY
create_server = import_module("tests.support.servers.kinds").create_server
_shared = import_module("tests.support.servers.shared")
shared_server, reserved_server = _shared.shared_server, _shared.reserved_server
rabbitmq_vhost = _shared.rabbitmq_vhost
url_of = import_module("tests.client.backends.namespaces").url_of
free_ports = import_module("tests.support.ports").free_ports
Proxy = import_module("tests.support.proxy").Proxy
wait_until = import_module("tests.support.waiting").wait_until
