"""Evaluation of trained models on one machine: on a test set, and by a leakage audit. Knows no task kind."""
