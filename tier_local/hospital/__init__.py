"""Tools for hospital staff: ``collegium hospital``, the REST API, and the operations behind both."""
