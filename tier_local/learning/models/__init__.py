"""Pretrained base models: where they come from, their cache and digest, and how they are loaded."""
