"""Runs mutmut over the functions in areas.toml, and prints the mutants that no test catches.

Each area gets its own copy of the checkout in build/mutation, so no source file is modified.
"""

from __future__ import annotations

import argparse
import ast
import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
AREAS = tomllib.loads(Path(__file__).with_name("areas.toml").read_text(encoding="utf-8"))
# mutmut derives a module's name from its path, so the client moves to the top of the copy.
COPIED = {
    "minibroker": "minibroker",
    "client/minibroker_client": "minibroker_client",
    "tests": "tests",
    "docs": "docs",
    "examples": "examples",
    "pyproject.toml": "pyproject.toml",
}
UNUSED_PLUGINS = "anyio", "benchmark", "cacheprovider", "django", "pytest_cov", "rerunfailures"


def defined_functions(path: Path) -> set[str]:
    """Return the names of a file's functions, with `Class.method` for a method."""
    names = set()
    for node in ast.parse(path.read_bytes()).body if path.exists() else ():
        is_class = isinstance(node, ast.ClassDef)
        for each in node.body if is_class else [node]:
            if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef):
                names.add(f"{node.name}.{each.name}" if is_class else each.name)
    return names


def missing_functions(area: str) -> list[str]:
    return [
        f"{file}: {name}"
        for file, names in AREAS[area]["functions"].items()
        for name in sorted(set(names) - defined_functions(ROOT / file))
    ]


def pytest_arguments(area: str) -> list[str]:
    """Return the arguments that select an area's tests, with wildcards expanded."""
    arguments = []
    for each in AREAS[area]["tests"]:
        files = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob(each))
        arguments += files or [each]
    return arguments


def copy_checkout(area: str) -> Path:
    """Copy the source and the tests, add mutmut's settings, and return the directory."""
    directory = ROOT / "build" / "mutation" / area
    shutil.rmtree(directory, ignore_errors=True)
    for source, target in COPIED.items():
        copy = shutil.copytree if (ROOT / source).is_dir() else shutil.copy
        copy(ROOT / source, directory / target)
    settings = {
        "source_paths": ["minibroker", "minibroker_client"],
        "also_copy": ["docs", "examples"],
        "only_mutate": [file.removeprefix("client/") for file in AREAS[area]["functions"]],
        # These mutants only change a text, or raise a `TypeError` as soon as they run.
        "disable_mutation_types": ["string", "argument", "assignment"],
        "do_not_mutate_patterns": [r"logger\.\w+\("],
        "pytest_add_cli_args_test_selection": ["-m", "not full", *pytest_arguments(area)],
        "pytest_add_cli_args": [
            *("-p", "tests.mutation.verdicts", "-o", "faulthandler_timeout=0"),
            *("-o", "addopts=--import-mode=importlib", "--tb=line"),
            *(f"-pno:{name}" for name in UNUSED_PLUGINS),
        ],
        "timeout_constant": 60,  # never reached: verdicts.py limits each test
        "track_dependencies": False,
        "use_git_change_detection": False,
    }
    with (directory / "pyproject.toml").open("a", encoding="utf-8") as file:
        file.write("\n[tool.mutmut]\n")
        file.writelines(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())
    return directory


def mutant_patterns(area: str) -> list[str]:
    """Return a pattern for mutmut's names of each function's mutants."""
    patterns = []
    for file, names in AREAS[area]["functions"].items():
        module = file.removeprefix("client/").removesuffix(".py").replace("/", ".")
        for name in names:
            mangled = "xǁ" + name.replace(".", "ǁ") if "." in name else f"x_{name}"
            patterns.append(f"{module}.{mangled}__mutmut_*")
    return patterns


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    parser.add_argument("area", nargs="?", choices=AREAS, help="default: all areas")
    parser.add_argument("mutants", nargs="*", help="names from an earlier report, to repeat")
    arguments = parser.parse_args()
    areas = [arguments.area] if arguments.area else list(AREAS)
    if missing := [each for area in areas for each in missing_functions(area)]:
        sys.exit("\n  ".join(["tests/mutation/areas.toml lists missing functions:", *missing]))
    os.nice(5)
    for area in areas:
        directory = copy_checkout(area)
        print(f"{area}: running; mutmut's output is in {directory / 'mutmut.log'}", flush=True)
        command = [sys.executable, "-P", ROOT / "tests" / "mutation" / "run_mutmut.py", area]
        command += arguments.mutants or mutant_patterns(area)
        with (directory / "mutmut.log").open("wb") as log:
            if subprocess.run(command, cwd=directory, stdout=log, check=False).returncode:
                sys.exit(f"{area}: mutmut failed; see its output")
        print((directory / "report.txt").read_text(encoding="utf-8"), flush=True)


if __name__ == "__main__":
    main()
