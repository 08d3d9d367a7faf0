"""A limit on the size of files, which the log treats like a full disk."""

import subprocess
import sys
from pathlib import Path

from minibroker import Broker

from ..support.platforms import requires

LIMITED = """
import resource, signal, sys
from minibroker import Broker, Properties
from minibroker.errors import LogError, PublisherBlocked
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
broker = Broker(data=sys.argv[1])
connection = broker.connect()
channel = connection.channel()
channel.declare_queue("q", durable=True)
channel.confirm_select()
resource.setrlimit(resource.RLIMIT_FSIZE, (300_000, resource.RLIM_INFINITY))
def confirm():
    while not hasattr(event := connection.drain(5), "ok"):
        pass
    return event.ok
confirmed = 0
while True:
    try:
        channel.publish("", "q", bytes(5000), Properties(delivery_mode=2), timeout=0)
    except PublisherBlocked as error:
        assert "File too large" in str(error), error
        break
    confirmed += confirm()
print(confirmed)
resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
channel.publish("", "q", b"last", Properties(delivery_mode=2), timeout=10)
assert confirm()
broker.close()
"""


@requires("resource limits")
def test_file_size_limit_is_treated_as_a_full_disk(tmp_path: Path) -> None:
    writer = [sys.executable, "-c", LIMITED, str(tmp_path)]
    done = subprocess.run(writer, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    confirmed = int(done.stdout)
    assert confirmed > 10
    with Broker(data=tmp_path) as broker:
        assert broker.vhosts["/"].queues["q"].message_count >= confirmed + 1
