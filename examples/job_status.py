"""A status view of an application's jobs, from which a user can retry or cancel one.

python examples/job_status.py 'file:queues?shared=true' uploads
python examples/job_status.py 'file:queues?shared=true' uploads retry 3f2a9c
"""

import sys

from minibroker_client import JobClient

url, queue, *command = sys.argv[1:]
with JobClient(url) as client:
    if command:
        action = {"retry": client.retry, "cancel": client.cancel, "discard": client.discard}
        if not action[command[0]](queue, command[1]):
            sys.exit(f"cannot {command[0]} job {command[1]} in its current state")
    print(client.job_counts(queue))
    for job in client.jobs(queue):
        print(job.message_id, job.state, job.body, job.attempts, job.due or "", job.error or "")
