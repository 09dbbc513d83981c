"""Fingerprints of the schemas of all versioned formats."""

import json
from hashlib import sha256
from pathlib import Path
from types import ModuleType
from typing import Any

from pydantic import BaseModel

from contracts import versions
from contracts.api import status
from contracts.api.lifecycle import HospitalReports
from contracts.api.statistics import DatasetStatistics
from contracts.api.withdrawals import WithdrawalNotice
from contracts.task import TaskSpec
from contracts.validation.statistics import NetworkValidation
from orchestrator.settings import Settings
from tier_global.node.config import NodeConfig
from tier_global.rounds import exchange
from tier_local import messages
from tier_local.common.network import Network
from tier_local.nvflare.provisioning import offer_channel
from tier_local.nvflare.provisioning.connection import ClientGreeting, ServerGreeting
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.site.policy.schema import Policy

STATES = Path(__file__).with_name("states")
"""Has a folder for each release."""
FINGERPRINTS_FILE = "fingerprints.json"
_PROSE = ("title", "description", "examples")


def _list_models(module: ModuleType) -> list[type[BaseModel]]:
    classes = (each for each in vars(module).values() if isinstance(each, type))
    return [each for each in classes if issubclass(each, BaseModel) and each.__module__ == module.__name__]


MODELS: dict[versions.Format, list[type[BaseModel]]] = {
    versions.TASK_SPEC: [TaskSpec],
    versions.POLICY: [Policy],
    versions.HUB_SETTINGS: [Settings],
    versions.NODE_SETTINGS: [NodeConfig, Network],
    versions.HOSPITAL_SETTINGS: [HospitalSettings],
    versions.NODE_MESSAGES: [
        *_list_models(exchange),
        *(status.NetworkStatus, status.EgressSummary, DatasetStatistics, NetworkValidation, WithdrawalNotice),
    ],
    versions.SITE_MESSAGES: [
        *_list_models(messages),
        status.SiteHeartbeat,
        ClientGreeting,
        ServerGreeting,
        *_list_models(offer_channel),
        HospitalReports,
    ],
}


def compute_fingerprint(*models: type[BaseModel]) -> str:
    """Hash the models' JSON schemas, without their documentation and the names of their classes."""
    schemas = (model.model_json_schema() for model in models)
    texts = (json.dumps(_normalize(each, each.get("$defs", {})), sort_keys=True) for each in schemas)
    return sha256("\n".join(sorted(texts)).encode()).hexdigest()[:12]


def compute_fingerprints() -> dict[str, str]:
    """Return the fingerprint of each format, by its tag."""
    return {each.tag: compute_fingerprint(*models) for each, models in MODELS.items()}


def _normalize(schema: Any, definitions: dict[str, Any]) -> Any:
    if isinstance(schema, list):
        return [_normalize(each, definitions) for each in schema]
    if not isinstance(schema, dict):
        return schema
    result = {}
    for key, value in schema.items():
        if key == "$ref":
            name = value.rpartition("/")[2]
            # The marker ends a recursive definition.
            result[key] = _normalize(definitions[name], definitions | {name: "recursive"})
        elif key == "properties":
            result[key] = {name: _normalize(each, definitions) for name, each in value.items()}
        elif key == "required":
            result[key] = sorted(value)
        elif key in ("default", "const", "enum"):
            result[key] = value
        elif key not in (*_PROSE, "$defs", "discriminator"):
            result[key] = _normalize(value, definitions)
    return result
