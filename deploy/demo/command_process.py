"""The process of a ``WarmCommandRunner``: runs Python commands one after another in one interpreter.

It reads one JSON request per line from stdin, writes one JSON result per line to stdout, and exits when stdin
is closed. An unexpected exception ends it, with the traceback in the command's log.
"""

import io
import json
import os
import pkgutil
import sys
from contextlib import redirect_stdout


def main() -> None:
    """Run the commands that arrive on stdin."""
    requests, results = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), "w", buffering=1)
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    for line in requests:
        with redirect_stdout(io.StringIO()) as stdout:
            exit_code = _run(**json.loads(line))
        sys.stderr.flush()
        results.write(json.dumps([exit_code, stdout.getvalue()]) + "\n")


def _run(entry_point: str, arguments: list[str], environment: dict[str, str], log_file: str) -> int:
    with open(log_file, "ab") as log:
        for descriptor in (1, 2):
            os.dup2(log.fileno(), descriptor)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments
    try:
        pkgutil.resolve_name(entry_point)()
    except SystemExit as ended:
        if isinstance(ended.code, str):
            sys.stderr.write(ended.code + "\n")
            return 1
        return ended.code or 0
    return 0


if __name__ == "__main__":
    main()
