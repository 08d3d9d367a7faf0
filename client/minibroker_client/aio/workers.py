"""The asyncio classes of `minibroker_client.workers`, also under their released module paths."""

import sys

from ..workers import worker
from ..workers.rpc import client as rpc

RpcClient, Worker = rpc.RpcClient, worker.Worker
sys.modules.update({f"{__name__}.worker": worker, f"{__name__}.rpc": rpc})
