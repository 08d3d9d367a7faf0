"""A MongoDB replica set."""

from contextlib import suppress

from ...installed import require_module
from ..backends import MongoServer
from .base import SIZE, Cluster


class Member(MongoServer):
    """A server that leaves initiating the replica set to the caller."""

    variable = ""

    def command(self, *arguments):
        with require_module("pymongo").MongoClient(self.url) as client:
            return client.admin.command(*arguments)

    def _await_ready(self, running):
        super(MongoServer, self)._await_ready(running)


class MongoReplicaSet(Cluster):
    def url(self, nodes):
        hosts = ",".join(f"{node.host}:{node.port}" for node in nodes)
        return f"mongodb://{hosts}/shop?replicaSet=one"

    def _form(self):
        self.nodes = self._start([Member(self._new_directory()) for _ in range(SIZE)])
        members = [
            {"_id": number, "host": f"{node.host}:{node.port}"}
            for number, node in enumerate(self.nodes)
        ]
        settings = {"electionTimeoutMillis": 4000, "heartbeatIntervalMillis": 500}
        config = {"_id": "one", "members": members, "settings": settings}
        self.nodes[0].command("replSetInitiate", config)
        self.switch_to(self.nodes[0])

    def _try_switch(self, node):
        state = node.command("hello")
        if state["secondary"]:
            with suppress(require_module("pymongo.errors").OperationFailure):  # the node lags
                node.command("replSetStepUp")
        return state["isWritablePrimary"]
