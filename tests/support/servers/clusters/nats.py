"""A NATS cluster with JetStream."""

import asyncio
import json

from ...installed import require_module
from ...ports import free_ports
from ...waiting import wait_until
from ..backends import NatsServer
from .base import SIZE, Cluster


class NatsNode(NatsServer):
    variable = ""

    def __init__(self, directory, route_port, route_ports):
        super().__init__(directory)
        self.name = f"node{self.port}"
        self._route_port, self._route_ports = route_port, route_ports

    def api(self, subject, **body):
        """Call the JetStream API. Without a reply, return an error in the API's format."""
        nats = require_module("nats")

        async def request():
            async with await nats.connect(self.url) as client:
                data = json.dumps(body).encode() if body else b""
                return await client.request(f"$JS.API.{subject}", data, timeout=2)

        try:
            return json.loads(asyncio.run(request()).data)
        except nats.errors.Error as error:
            return {"error": {"description": str(error)}}

    def call(self, subject, **body):
        """Repeat a call to the JetStream API until it succeeds, and return the reply."""
        return wait_until(
            lambda: "error" not in (reply := self.api(subject, **body)) and reply,
            lambda: f"{subject}: {self.api(subject, **body)}",
        )

    def _command(self):
        routes = ",".join(f"nats://{self.host}:{port}" for port in self._route_ports)
        cluster = ["--cluster_name", "three", "--cluster", f"nats://{self.host}:{self._route_port}"]
        return [*super()._command(), "--name", self.name, *cluster, "--routes", routes]


class NatsCluster(Cluster):
    def url(self, nodes):
        return ";".join(f"{node.url}?replicas={SIZE}" for node in nodes)

    def _form(self):
        ports = free_ports(SIZE)
        self.nodes = self._start([NatsNode(self._new_directory(), port, ports) for port in ports])
        # Scaling a stream requires all servers to be online, but creating one does not.
        self.nodes[0].call("STREAM.CREATE.probe", name="probe")
        self.nodes[0].call("STREAM.UPDATE.probe", name="probe", num_replicas=SIZE)

    def _try_switch(self, node):
        streams = set(node.call("STREAM.NAMES")["streams"]) - {"probe"}
        groups = [("STREAM", name) for name in streams]
        groups += [("CONSUMER", f"{name}.minibroker") for name in streams if "+" in name]
        elsewhere = [
            (kind, name)
            for kind, name in groups
            if node.call(f"{kind}.INFO.{name}").get("cluster", {}).get("leader") != node.name
        ]
        for kind, name in elsewhere:
            node.api(f"{kind}.LEADER.STEPDOWN.{name}", placement={"preferred": node.name})
        return not elsewhere
