"""The adapter file format: tensor manifests and canonical safetensors files."""
