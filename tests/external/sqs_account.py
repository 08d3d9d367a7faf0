"""The rules of an AWS account that moto's SQS omits: credentials, IAM policies, quotas and billing.

An access key without a policy may do everything. Tests use these extra endpoints:

- `PUT /policies/KEY` sets a key's policy: a JSON list of IAM statements, which all allow.
- `PUT /credentials/KEY` makes a key "unknown" or "expired", or "valid" again.
- `PUT /in-flight/QUEUE` sets a queue's limit of messages in flight.
- `GET /usage/KEY` returns the key's `billed` and `denied` requests, counted by operation.

Signatures are not checked, and only the JSON protocol is supported.
"""

import json
import math
import re
import threading
import time
from collections import Counter, defaultdict
from fnmatch import fnmatchcase
from io import BytesIO

from werkzeug.wrappers import Request, Response

ACCOUNT = "123456789012"
CREDENTIAL = re.compile(r"Credential=([^/]*)/[^/]*/([^/]*)/")
CHUNK = 64 * 1024
# API reference, "Common Errors". Both have the status 403.
CREDENTIAL_ERRORS = {
    "unknown": ("InvalidClientTokenId", "InvalidClientTokenId", "The security token is invalid"),
    "expired": ("ExpiredTokenException", "ExpiredToken", "The security token is expired"),
}


def required_actions(operation, arguments):
    # API reference, AddPermission, `Actions`: an action also covers its batch operation.
    actions = [f"sqs:{operation.removesuffix('Batch')}"]
    # API reference, CreateQueue, `tags`: tagging a new queue requires both actions.
    if operation == "CreateQueue" and arguments.get("tags"):
        actions.append("sqs:TagQueue")
    return actions


def allows(policy, action, resource):
    # IAM User Guide, "Action" element: actions accept wildcards and ignore case. "Effect" element:
    # a request that no statement allows is denied.
    return any(
        any(fnmatchcase(action.lower(), each.lower()) for each in statement["Action"])
        and any(fnmatchcase(resource, each) for each in statement["Resource"])
        for statement in policy
    )


def billed_requests(messages):
    # aws.amazon.com/sqs/pricing: each action is a request, and so is each 64 KB of its payload.
    # The page does not define the payload. This counts what the message size quota counts.
    size = 0
    for each in messages:
        size += len(each.get("MessageBody", each.get("Body", "")).encode())
        for name, value in each.get("MessageAttributes", {}).items():
            size += len(name) + sum(len(part) for part in value.values())
    return max(math.ceil(size / CHUNK), 1)


def error(status, kind, code, message):
    body = json.dumps({"__type": f"com.amazonaws.sqs#{kind}", "message": message})
    headers = {"x-amzn-query-error": f"{code};Sender"}
    return Response(body, status, headers, content_type="application/x-amz-json-1.0")


def denial(operation, key, action, resource):
    if operation == "GetQueueUrl":
        # Not in the API reference. Users report this reply of the service, for example in
        # github.com/spring-attic/spring-cloud-aws/pull/417.
        code = "AWS.SimpleQueueService.NonExistentQueue"
        return error(400, "QueueDoesNotExist", code, "no such queue, or no access to it")
    return error(403, "AccessDenied", "AccessDenied", f"{key} may not use {resource}")


class Account:
    """WSGI middleware in front of moto.

    Args:
        app: moto's application.
        recreation_delay: Seconds for which the name of a deleted queue cannot be used. On AWS it is
            60 (API reference, CreateQueue).
    """

    def __init__(self, app, recreation_delay):
        self._app = app
        self._recreation_delay = recreation_delay
        self._policies = {}
        self._credentials = {}
        self._in_flight_limits = {}
        self._usage = defaultdict(lambda: {"billed": Counter(), "denied": Counter()})
        self._deleted_at = {}
        self._lock = threading.Lock()

    def __call__(self, environ, start_response):
        return self._reply(Request(environ))(environ, start_response)

    def _reply(self, request):
        match request.path.split("/"):
            case ["", "policies", key]:
                self._policies[key] = json.loads(request.get_data())
                return Response("{}")
            case ["", "credentials", key]:
                self._credentials[key] = json.loads(request.get_data())
                return Response("{}")
            case ["", "in-flight", queue]:
                self._in_flight_limits[queue] = json.loads(request.get_data())
                return Response("{}")
            case ["", "usage", key]:
                with self._lock:
                    return Response(json.dumps(self._usage[key]))
        return self._call(request)

    def _call(self, request):
        body = request.get_data()
        arguments = json.loads(body or "{}")
        operation = request.headers.get("X-Amz-Target", "").rpartition(".")[2]
        signed = CREDENTIAL.search(request.headers.get("Authorization", ""))
        key, region = signed.groups() if signed else ("", "us-east-1")
        if rejection := CREDENTIAL_ERRORS.get(self._credentials.get(key)):
            return error(403, *rejection)
        # Service Authorization Reference, "Amazon SQS": the resource is the queue's ARN. ListQueues
        # has no queue, so a policy for particular queues does not allow it.
        name = arguments.get("QueueName") or arguments.get("QueueUrl", "").rpartition("/")[2]
        resource = f"arn:aws:sqs:{region}:{ACCOUNT}:{name}"
        # Counted on arrival, so that a test sees a long poll that is still open.
        self._count(
            key, "billed", operation, billed_requests(arguments.get("Entries", [arguments]))
        )
        for action in required_actions(operation, arguments):
            if key in self._policies and not allows(self._policies[key], action, resource):
                self._count(key, "denied", operation, 1)
                return denial(operation, key, action, resource)
        deleted_for = time.monotonic() - self._deleted_at.get(resource, -math.inf)
        if operation == "CreateQueue" and deleted_for < self._recreation_delay:
            code = "AWS.SimpleQueueService.QueueDeletedRecently"
            return error(400, "QueueDeletedRecently", code, f"{name} was deleted recently")
        if operation == "ReceiveMessage" and self._is_over_limit(request, name, arguments):
            # Developer guide, "standard queue quotas": only a short poll returns the error.
            if arguments.get("WaitTimeSeconds"):
                return Response("{}", content_type="application/x-amz-json-1.0")
            return error(400, "OverLimit", "OverLimit", f"{name} has too many messages in flight")
        reply = self._forward(request, operation, body)
        if reply.status_code == 200 and operation == "DeleteQueue":
            self._deleted_at[resource] = time.monotonic()
        elif reply.status_code == 200 and operation == "ReceiveMessage":
            messages = json.loads(reply.get_data()).get("Messages", ())
            self._count(key, "billed", operation, billed_requests(messages) - 1)
        return reply

    def _is_over_limit(self, request, name, arguments):
        if name not in self._in_flight_limits:
            return False
        count = "ApproximateNumberOfMessagesNotVisible"
        asked = json.dumps({"QueueUrl": arguments["QueueUrl"], "AttributeNames": [count]})
        found = json.loads(self._forward(request, "GetQueueAttributes", asked.encode()).get_data())
        return int(found["Attributes"][count]) >= self._in_flight_limits[name]

    def _forward(self, request, operation, body):
        changes = {
            "HTTP_X_AMZ_TARGET": f"AmazonSQS.{operation}",
            "CONTENT_LENGTH": str(len(body)),
            "wsgi.input": BytesIO(body),
        }
        return Response.from_app(self._app, request.environ | changes, True)

    def _count(self, key, kind, operation, count):
        with self._lock:
            self._usage[key][kind][operation] += count
