"""HTTP for all subjects: connections, bounds of requests, errors, paging, the API's description."""
