"""The HTTP client that all services share, with proxy support, CA bundles and deadlines."""
