"""The switch between a benchmark's full form and its tiny form, which only shows that it still runs."""

import os

TINY = os.environ.get("COLLEGIUM_BENCH_TINY") == "1"
