"""The components that run the server and the sites on NVFlare, and the patches that harden it."""
