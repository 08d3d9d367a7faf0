"""The journal: converts a broker's durable state to log records, and restores it from them.

- `Journal` collects the changes that the model reports, directly or through queue stores, and hands
  them out in batches.
- `kinds`, `journal_records` and `messages` define the record formats.
- `state` replays records into plain data, and `restore` builds the broker model from that data.
- `capture` and `checkpoint` save the whole state in one file, and `opening` opens a data directory.
- `reader` loads messages from the log for queues, and `log_clock` keeps the log's own time.
"""
