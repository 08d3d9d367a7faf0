"""An append-only log of bytes in the files of one directory.

`filesystem` has the five methods that everything goes through, `record`, `frame` and `segment`
the formats, `log` writing and reading, `recovery` opening, `reclaim` giving space back, `space` how
large files are and what is kept free, `lock` the one owner, `windows` files that cannot be renamed
while they are open. The format is specified in docs/log-format.md.
"""

from .filesystem import FileSystem

__all__ = ["FileSystem"]
