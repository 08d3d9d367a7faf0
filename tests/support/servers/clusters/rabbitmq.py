"""A RabbitMQ cluster with quorum queues."""

from typing import ClassVar

from ..rabbitmq import NO_BUSY_WAITING, RabbitMQPeer, RabbitMQServer
from .base import SIZE, Cluster

# `rabbitmq-upgrade drain` makes the same transfer, but chooses the new leader itself.
TRANSFER_LEADERSHIP = """
lists:usort([
    case ra:members({element(1, amqqueue:get_pid(Queue)), node()}) of
        {ok, [_, _, _], {_, Node}} when Node =:= node() -> leading;
        {ok, _, {Name, _} = Leader} -> catch ra:transfer_leadership(Leader, {Name, node()});
        Error -> Error
    end
    || Queue <- rabbit_amqqueue:list()
])"""


class RabbitMQCluster(Cluster):
    options: ClassVar = {}
    queue_arguments: ClassVar = {"x-queue-type": "quorum"}

    def _form(self):
        seed = RabbitMQServer(self._new_directory())
        seed.erlang_arguments = NO_BUSY_WAITING
        self.nodes = self._start([seed])
        while len(self.nodes) < SIZE:  # a cluster accepts one new member at a time
            self.nodes += self._start([RabbitMQPeer(self._new_directory(), seed)])

    def _try_switch(self, node):
        return "[leading]" in node.evaluate(TRANSFER_LEADERSHIP)
