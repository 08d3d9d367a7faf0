"""Stand-ins for `rabbitmqctl`, `rabbitmq-diagnostics`, `rabbitmq-plugins` and `rabbitmq-server`.

`install` writes a launcher for each tool and for `rabbitmqadmin`, which calls `main`. The tools
reach a broker that was started with `--ctl-dir`. See docs/server/rabbitmq-tools.md.
"""

from __future__ import annotations

from .launchers import install

__all__ = ["install"]
