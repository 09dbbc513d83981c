"""Benchmark runner: prints each benchmark's rows and writes them to var/bench/NAME.json."""

import argparse
import importlib
import json
import pkgutil
import sys
import traceback
from dataclasses import asdict
from pathlib import Path

import tests.bench
from tests.bench._rows import Row

OUTPUT = Path("var/bench")


def main() -> int:
    """Run the selected benchmarks; return 1 if any failed or missed a target."""
    modules = [module.name for module in pkgutil.iter_modules(tests.bench.__path__)]
    known = [name for name in modules if not name.startswith("_")]
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description="Run the benchmarks.")
    parser.add_argument("--only", default="", help=f"comma-separated subset of {','.join(known)}")
    parser.add_argument("--output", type=Path, default=OUTPUT, help="folder for NAME.json")
    arguments = parser.parse_args()
    names = [name for name in arguments.only.split(",") if name] or known
    if unknown := sorted(set(names) - set(known)):
        parser.error(f"unknown benchmark {unknown[0]}; choose from {', '.join(known)}")
    arguments.output.mkdir(parents=True, exist_ok=True)
    met = True
    for name in names:
        rows: list[Row] = []
        try:
            for row in importlib.import_module(f"tests.bench.{name}").run():
                # Print immediately, because the next row may take a quarter of an hour.
                sys.stdout.write(f"{row}\n")
                sys.stdout.flush()
                rows.append(row)
        except Exception:  # Report it and go on: one broken benchmark must not cost an hour's run.
            traceback.print_exc()
            met = False
        text = json.dumps([asdict(row) for row in rows], indent=2, ensure_ascii=False)
        (arguments.output / f"{name}.json").write_text(text + "\n")
        met = met and all(row.met for row in rows)
    return 0 if met else 1


if __name__ == "__main__":
    sys.exit(main())
