"""moto, with the rules of an AWS account that `tests/external/sqs_account.py` adds."""

from contextlib import ExitStack, closing, contextmanager

import pytest

from ....support.installed import require_module
from ....support.servers.backends import MotoServer
from ..sqs.permissions import actions_of
from .base import HOST, FaultyServer

KEY = "application"
REGION = "us-east-1"
ACTIONS = actions_of("Client that creates queues")


class FaultySQS(FaultyServer):
    causes = {  # noqa: RUF012 -- never changed
        "wrong_credentials": "InvalidClientTokenId",
        "expired_credentials": "ExpiredToken",
        "missing_permission": "lack sqs:SendMessage",
        "dns_failure": f"Could not connect to the endpoint URL.*{HOST}",
        "oversized": "1048576",
    }
    impossible = {"full": "an SQS queue stores any number of messages"}  # noqa: RUF012 -- constant
    oversized = 2**20 + 1

    def __init__(self, directory):
        self._server = MotoServer(directory)
        self.url = f"sqs://{KEY}:secret@{HOST}:{self._server.port}/"

    def __enter__(self):
        if self._server.service:
            pytest.skip("a real service cannot be reconfigured")
        with ExitStack() as stack:
            stack.enter_context(self._server)
            self._server.set_policy(KEY, {"*": ACTIONS})
            keys = {"aws_access_key_id": "admin", "aws_secret_access_key": "secret"}
            boto3 = require_module("boto3")
            client = boto3.client("sqs", REGION, endpoint_url=self._server.url, **keys)
            self._admin = stack.enter_context(closing(client))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def options(self):
        return {**super().options(), "region": REGION}

    def wrong_credentials(self):
        return self._changed_key("unknown")

    def expired_credentials(self):
        return self._changed_key("expired")

    def missing_permission(self):
        return self._changed_policy({"*": set(ACTIONS) - {"sqs:SendMessage"}})

    def forbidden_consuming(self, options):
        """Leave the client's own queues readable, because it reads its declarations from one."""
        others = set(ACTIONS) - {"sqs:ReceiveMessage"}
        return self._changed_policy({"*minibroker-*": ACTIONS, "*": others})

    @contextmanager
    def _changed_policy(self, policy):
        self._server.set_policy(KEY, {name: sorted(each) for name, each in policy.items()})
        try:
            yield
        finally:
            self._server.set_policy(KEY, {"*": ACTIONS})

    def usage(self, options):
        """Count the messages in flight. Registry records expire, and then make room for others."""
        name = "ApproximateNumberOfMessagesNotVisible"
        queue = "{0}-{0}".format(options["prefix"])
        url = self._admin.get_queue_url(QueueName=queue)["QueueUrl"]
        found = self._admin.get_queue_attributes(QueueUrl=url, AttributeNames=[name])
        return {"messages in flight": int(found["Attributes"][name])}

    @contextmanager
    def _changed_key(self, state):
        self._server.set_credentials(KEY, state)
        try:
            yield
        finally:
            self._server.set_credentials(KEY, "valid")
