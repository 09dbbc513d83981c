"""The dashboard: pages that the server makes, and that read themselves again when something happens.

``pages/`` has the routes, ``templates/`` the pages, ``texts/`` all that users read. ``docs/how-to/dashboard.md``.
"""

from orchestrator.dashboard import live, sign_in, single_sign_on, static_files
from orchestrator.dashboard.pages import (
    audit,
    council,
    drafting,
    models,
    networks,
    overview,
    rounds,
    settings,
    tasks,
    withdrawals,
)

# Drafting before tasks: /tasks/new is no task's number.
_PAGES = (overview, networks, drafting, tasks, rounds, models, withdrawals, council, audit, settings)
ROUTERS = tuple(each.router for each in (static_files, sign_in, single_sign_on, live, *_PAGES))
