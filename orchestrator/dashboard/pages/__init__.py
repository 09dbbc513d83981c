"""Page routes by subject. Each loads the data for its template, or passes a form to a service."""
