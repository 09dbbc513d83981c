"""HTTP conventions of all three REST APIs: errors, pagination, preconditions, headers and OpenAPI."""
