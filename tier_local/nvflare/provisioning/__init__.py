"""Provisioning of a network's federation: its CA, certificates and NVFlare startup kits."""
