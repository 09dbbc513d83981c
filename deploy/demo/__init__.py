"""`collegium demo`: a whole consortium on one machine, with real components. Start reading at `run.py`."""
