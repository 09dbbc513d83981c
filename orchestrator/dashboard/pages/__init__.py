"""The routes of the pages, by subject. Each reads what its template shows, or hands a form to a service."""
