"""The hub's web dashboard: server-rendered pages that refresh when an event arrives.

Routes are in `pages/`, Jinja templates in `templates/`, and translated messages in `texts/`.
"""

from orchestrator.dashboard import sign_in, single_sign_on, static_files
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

# `drafting` must precede `tasks`, or /tasks/new and /tasks/upload would match /tasks/{task}.
_PAGES = (overview, networks, drafting, tasks, rounds, models, withdrawals, council, audit, settings)
ROUTERS = tuple(each.router for each in (static_files, sign_in, single_sign_on, *_PAGES))
