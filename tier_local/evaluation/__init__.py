"""Was it worth it: models side by side on public records, and in a talk. Knows no federation.

``comparison`` asks the base model and adapters on it, ``evaluation`` says what they reached.
"""
