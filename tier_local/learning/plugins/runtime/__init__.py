"""The one runner for other people's training code, inside the trainer's sandbox.

`__main__` runs a function or a script. Whichever framework that uses, it gets its inner rounds from a
`session.Session`: `client_api`, `flock` and `flower` only translate.

Any library may have another version here than Collegium's. So this package imports only NumPy, PyTorch and
the script's framework. The plugin's code shares the process, so nothing here protects the hospital.
"""
