"""`collegium demo`: `simulate` with real components, on bundled data or a file. Start reading at `run.py`."""
