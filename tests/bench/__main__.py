"""Benchmark runner: prints each benchmark's rows and writes them to var/bench/NAME.json."""

import argparse
import importlib
import json
import pkgutil
import sys
import traceback
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict
from pathlib import Path

import tests.bench
from collegium.common.system import forking
from tests.bench._rows import Row
from tests.bench._size import TINY

OUTPUT = Path("var/bench-tiny" if TINY else "var/bench")


def list_benchmarks() -> list[str]:
    """Return the names of all benchmarks, without importing them."""
    modules = pkgutil.iter_modules(tests.bench.__path__)
    return [module.name for module in modules if not module.name.startswith(("_", "test_"))]


def main() -> int:
    """Run the selected benchmarks; return 1 if any failed or, in its full form, missed a target."""
    known = list_benchmarks()
    parser = argparse.ArgumentParser(prog="python -m tests.bench", description="Run the benchmarks.")
    parser.add_argument(
        "--only", default="", help=f"comma-separated subset of {','.join(known)}; NAME.PART for one part"
    )
    parser.add_argument("--output", type=Path, default=OUTPUT, help="folder for NAME.json")
    arguments = parser.parse_args()
    names = [name for name in arguments.only.split(",") if name] or known
    for name in names:
        benchmark, _, part = name.partition(".")
        if benchmark not in known:
            parser.error(f"unknown benchmark {benchmark}; choose from {', '.join(known)}")
        if part and part not in (parts := _load_parts(benchmark)):
            parser.error(f"{benchmark} has no part {part}; its parts: {', '.join(parts) or 'none'}")
    arguments.output.mkdir(parents=True, exist_ok=True)
    passed = [_run(name, arguments.output) for name in names]
    return 0 if all(passed) else 1


def _load_parts(benchmark: str) -> Mapping[str, Callable[[], Iterable[Row]]]:
    return getattr(importlib.import_module(f"tests.bench.{benchmark}"), "PARTS", {})


def _run(name: str, output: Path) -> bool:
    """Run a benchmark or one of its parts, print and store its rows, and return whether it passed."""
    benchmark, _, part = name.partition(".")
    rows: list[Row] = []
    try:
        run = _load_parts(benchmark)[part] if part else importlib.import_module(f"tests.bench.{name}").run
        for row in run():
            # Print immediately, because the next row may take a quarter of an hour.
            sys.stdout.write(f"{row}\n")
            sys.stdout.flush()
            rows.append(row)
        passed = TINY or all(row.met for row in rows)
    except Exception:  # Report it and go on: one broken benchmark must not cost an hour's run.
        traceback.print_exc()
        passed = False
    text = json.dumps([asdict(row) for row in rows], indent=2, ensure_ascii=False)
    (output / f"{name}.json").write_text(text + "\n")
    return passed


if __name__ == "__main__":
    # This has an effect only under `test_tiny_forms`, so a measured run never forks its processes.
    forking.keep_fork_server()
    sys.exit(main())
