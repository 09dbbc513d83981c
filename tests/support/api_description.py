"""The committed OpenAPI schema. Running this module regenerates it."""

import json
from typing import Any

from tests.support.paths import REPOSITORY

FILE = REPOSITORY / "docs/openapi.json"

if __name__ == "__main__":
    from orchestrator.app import build_openapi_schema

    FILE.write_text(json.dumps(build_openapi_schema(), indent=1, ensure_ascii=False) + "\n", encoding="utf-8")

DESCRIPTION: dict[str, Any] = json.loads(FILE.read_text(encoding="utf-8"))
