"""The dashboard: server-rendered pages that htmx keeps current.

The browser libraries come from ``npm ci`` in this folder. Without them a task's page says so.
"""

from orchestrator.dashboard import provider_sign_in, routes, sign_in, static_files

ROUTERS = (static_files.router, sign_in.router, provider_sign_in.router, routes.router)
