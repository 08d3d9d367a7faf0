"""Run a coverage-guided search for inputs that break one fuzz target. Requires `atheris`.

Usage: `python -m tests.fuzz mqtt.session --seconds 600`. Without a target, lists the targets.
"""

from __future__ import annotations

import argparse
import logging
import sys
import tempfile
from pathlib import Path

from .target import target_modules, targets_of


def main() -> None:
    """Fuzz a target until the time is up or an input fails, which is then saved to a file."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("target", nargs="?")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--replay", type=Path, metavar="FILE", help="run one saved input")
    options = parser.parse_args()
    sys.path.append(str(Path(__file__).parents[1] / "storage" / "segments"))  # as under pytest
    if options.target is None:
        for module in target_modules():
            sys.stdout.writelines(f"{name}\n" for name in targets_of(module))
        return
    module = options.target.partition(".")[0]
    if options.replay:
        targets_of(module)[options.target].run(options.replay.read_bytes())
        return

    import atheris  # noqa: PLC0415 -- installed by hand, and only for this search

    logging.getLogger().addHandler(logging.NullHandler())
    with atheris.instrument_imports(include=["minibroker", "minibroker_client"]):
        target = targets_of(module)[options.target]
        seeds = target.seeds()
        for seed in seeds:
            target.run(seed)  # instruments the modules that are imported lazily
    directory = Path(tempfile.gettempdir(), "minibroker-fuzz", options.target)
    corpus, dictionary = directory / "corpus", directory / "tokens"
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(seeds):
        (corpus / f"seed-{number}").write_bytes(seed)
    escaped = ("".join(f"\\x{byte:02x}" for byte in token) for token in target.tokens)
    dictionary.write_text("".join(f'"{token}"\n' for token in escaped) or '"0"\n', encoding="ascii")
    flags = [
        f"-max_total_time={options.seconds}",
        "-timeout=10",
        "-max_len=32768",
        "-verbosity=0",
        "-print_final_stats=1",
        f"-dict={dictionary}",
        f"-artifact_prefix={directory}/",
    ]
    atheris.Setup([sys.argv[0], *flags, str(corpus)], target.run)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
