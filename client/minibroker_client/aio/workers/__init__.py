"""The former path of the asyncio classes in `minibroker_client.workers`."""

from .rpc import RpcClient
from .worker import Worker

__all__ = ["RpcClient", "Worker"]
