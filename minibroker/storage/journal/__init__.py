"""What has to outlive a broker: its facts as records of the log, and back.

`journal` takes what the model reports and gives it out in batches, through the `places` of queues;
`kinds`, `facts` and `messages` are the formats, `state` what records amount to, `capture` and
`checkpoint` the same in one file, `opening` opens a directory, `restore` fills a broker from it.
`reader` gives queues their messages back, `log_clock` is the time by which all of it is due.
"""

from .journal import Journal

__all__ = ["Journal"]
