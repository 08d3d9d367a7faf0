"""An append-only log of byte records, stored as segment files in one directory.

- `filesystem` defines the interface through which all file access goes.
- `record`, `frame` and `segment` define the formats, which docs/reference/log-format.md specifies.
- `checksums` makes the checksums of large bodies cheaper.
- `log` appends and reads records, and `recovery` opens an existing log.
- `rewrite` reclaims disk space, and `space` sizes the segments and the disk reserve.
- `lock` gives one process exclusive use of the directory.
- `ownership` keeps new files accessible to the directory's owner and group.
- `windows` handles systems on which open files cannot be renamed.
"""
