"""What a hospital's staff use: ``collegium hospital``, the REST API, and the operations behind both."""
