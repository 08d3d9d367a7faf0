"""Calls from a parent and its child, with high descriptor numbers: `green_fork.py gevent URL`."""

from gevent import monkey

monkey.patch_all()

import os  # noqa: E402 -- after the patch
import resource  # noqa: E402 -- after the patch
import sys  # noqa: E402 -- after the patch

from minibroker_client import JobClient, Worker  # noqa: E402 -- after the patch

resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
for _ in range(1024):
    os.dup(1)
url, parent = sys.argv[2], os.getpid()
worker = Worker(url)
worker.handler("pid")(lambda _: os.getpid())

with worker, JobClient(url) as rpc:
    assert rpc.call("pid", 1) == parent
    child = os.fork()
    handled_by = {rpc.call("pid", 1) for _ in range(20)}
    if not child:
        os._exit(handled_by != {parent})
    assert handled_by == {parent}
    assert os.waitpid(child, 0)[1] == 0
