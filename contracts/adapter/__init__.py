"""Adapter file formats: tensor manifests, canonical safetensors files and compressed delta files."""
