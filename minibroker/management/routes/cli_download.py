"""`/cli/rabbitmqadmin`: the source of `rabbitmqadmin` as one script. It requires no login."""

from __future__ import annotations

from functools import cache
from importlib.resources import files

PACKAGE = "container/rabbitmqadmin"
DEPENDENCIES = (
    "admin/http_api.py",
    "common/terminal.py",
    "common/userfiles.py",
    "node/container_view.py",
    "version.py",
)
INDEX = """<!doctype html>
<html lang="en"><meta charset="utf-8"><title>rabbitmqadmin</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="stylesheet" href="{root}/page/style.css">
<main><h1>rabbitmqadmin</h1>
<p><a href="{root}/cli/rabbitmqadmin" download>Download MiniBroker's rabbitmqadmin</a>, and run
<code>python3 rabbitmqadmin --help</code>. It requires only Python 3.6 or newer.</p></main>
"""
SCRIPT = '''#!/usr/bin/env python3
"""MiniBroker's stand-in for rabbitmqadmin: its modules, followed by their importer."""
import sys

if sys.version_info < (3, 6):
    sys.exit("MiniBroker's rabbitmqadmin requires Python 3.6 or newer")

import ast
from importlib.machinery import ModuleSpec

SOURCES = {
%s
}


class WithoutAnnotations(ast.NodeTransformer):
    """Python 3.6 would evaluate annotations, which use newer features."""

    def visit(self, node):
        for field in ("annotation", "returns"):
            if getattr(node, field, None):
                setattr(node, field, ast.parse("None", mode="eval").body)
        if getattr(node, "module", None) != "__future__":
            return self.generic_visit(node)


class Importer:
    def find_spec(self, name, path, target=None):
        if name.partition(".")[0] == "bundled":
            return ModuleSpec(name, self, is_package=name not in SOURCES)

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        tree = WithoutAnnotations().visit(ast.parse(SOURCES.get(module.__name__, "")))
        exec(compile(tree, module.__name__, "exec"), vars(module))


if __name__ == "__main__":
    sys.meta_path.insert(0, Importer())
    sys.stdout = open(1, "w", encoding="utf-8", errors="backslashreplace", closefd=False)
    from bundled.container.rabbitmqadmin.main import main

    sys.exit(main(sys.argv[1:]))
'''


@cache
def rabbitmqadmin_script() -> str:
    """Return the script. It is ASCII text, so that it survives shell variables and editors."""
    root, lines = files("minibroker"), []
    names = sorted(each.name for each in root.joinpath(PACKAGE).iterdir())
    own = [f"{PACKAGE}/{name}" for name in names if name.endswith(".py") and name != "__init__.py"]
    for path in (*DEPENDENCIES, *own):
        module = f"bundled.{path.removesuffix('.py').replace('/', '.')}"
        source = root.joinpath(path).read_text(encoding="utf-8")
        lines += [f"{module!a}: (", *(f"    {line!a}" for line in source.splitlines(True)), "),"]
    return SCRIPT % "\n".join(lines)
