"""The REST APIs of a hospital and of a node. Endpoints parse a request and call ``deploy.network``."""
