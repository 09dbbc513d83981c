"""Stores a machine's folder in a form that suits Git, and reads the facts that an upgrade must keep.

A database is stored as SQL, the chain's journal compressed, and an empty folder as a file `.keep`.
"""

import lzma
import sqlite3
from collections.abc import Collection
from contextlib import closing
from pathlib import Path
from typing import Any

from tier_global.node.config import NodeConfig
from tier_global.node.factory import list_database_files
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.registration import list_datasets
from tier_local.site.policy.consent import open_ledger

FACTS_FILE = "facts.json"
_KEEP = ".keep"


def save_folder(home: Path, out: Path, skipped: Collection[str]) -> None:
    """Store a machine's files, except for the relative paths in `skipped` and those below them."""
    for path in sorted(home.rglob("*")):
        name = path.relative_to(home)
        if any(map(name.is_relative_to, skipped)) or path.name.endswith(("-wal", "-shm", "lock", ".bak")):
            continue
        if path.is_dir():
            if not any(path.iterdir()):
                _write(out / name / _KEEP, b"")
            continue
        data, suffix = path.read_bytes(), ""
        if data.startswith(b"SQLite format 3"):
            data, suffix = _dump(path).encode(), ".sql"
        elif path.suffix == ".toml":
            lines = (line for line in data.splitlines(keepends=True) if line.strip()[:1] not in (b"", b"#"))
            data = b"".join(lines)
        if b"PRIVATE KEY" in data or bytes(home.parent) in data:
            raise ValueError(f"{name} holds a key or a path of this machine; leave it out")
        if path.name == "journal.jsonl":
            data, suffix = lzma.compress(data), ".xz"
        _write(out / f"{name}{suffix}", data)


def load_folder(saved: Path, home: Path) -> Path:
    """Recreate a machine's files in `home`, and return it."""
    for file in filter(Path.is_file, saved.rglob("*")):
        target = home / file.relative_to(saved)
        for folder in reversed(target.parents):
            folder.mkdir(mode=0o700, exist_ok=True)
        if file.suffix == ".sql":
            with closing(sqlite3.connect(target := target.with_suffix(""))) as database:
                database.executescript(file.read_text())
        elif file.suffix == ".xz":
            (target := target.with_suffix("")).write_bytes(lzma.decompress(file.read_bytes()))
        elif file.name == _KEEP:
            continue
        else:
            target.write_bytes(file.read_bytes())
        target.chmod(0o600)
    return home


def read_hub_facts(home: Path) -> dict[str, Any]:
    """Return the start of a hub's audit log, and its tokens."""
    file = home / "database/hub.sqlite3"
    return {
        "audit": _select(file, "SELECT hash FROM audit_log ORDER BY number LIMIT 2"),
        "tokens": _select(file, "SELECT name, role FROM api_tokens ORDER BY id"),
    }


def read_node_facts(home: Path) -> dict[str, Any]:
    """Return a node's identity, and what it has signed and failed at."""
    config = NodeConfig.load(home / "node.toml")
    signed, rounds = list_database_files(config)
    return {
        "address": config.address,
        "rpc_url": config.rpc_url,
        "signed": _select(signed, "SELECT kind, task, round, context, digest FROM signed"),
        "failures": _select(rounds, "SELECT task, round, code FROM failures"),
    }


def read_hospital_facts(home: Path) -> dict[str, Any]:
    """Return a hospital's decisions, records, withdrawals and spent budget."""
    hospital = Hospital.load(home / "hospital.toml")
    with open_ledger(hospital.settings.state_folder) as ledger:
        withdrawn = len(ledger.withdrawn_hashes())
    return {
        "specs": sorted(spec.digest for spec in hospital.list_offers()),
        "grants": {digest: grant.dataset for digest, grant in hospital.read_policy().grants.items()},
        "datasets": [[each.name, each.records, each.privacy_waived] for each in list_datasets(hospital)],
        "withdrawn": withdrawn,
        "epsilons": [round(each.epsilon, 2) for each in hospital.read_privacy_budget().tasks],
    }


def _select(file: Path, query: str) -> list[list[Any]]:
    with closing(sqlite3.connect(file)) as database:
        return list(map(list, database.execute(query)))


def _dump(file: Path) -> str:
    with closing(sqlite3.connect(file)) as database:
        (version,) = database.execute("PRAGMA user_version").fetchone()
        return "\n".join([*database.iterdump(), f"PRAGMA user_version = {version};\n"])


def _write(file: Path, data: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(data)
