"""Loading of a startup kit's private key without repeating its validation.

Replaces: `CredentialManager.get_local_key`, and `load_private_key_file` in `identity_utils`.

Why: by default, `cryptography` tests an RSA key's factors for primality, which protects against a key from
an attacker. NVFlare pays for that several times per process and admin login, although the key is the
machine's own. The doctor still validates it (`Kit.has_matching_key`).

Tests: `tests/integration/tier_local/nvflare/runners/test_production.py`.
"""

from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from nvflare.fuel.f3.cellnet.credential_manager import CredentialManager
from nvflare.private.fed.utils import identity_utils

from collegium.common.system.patching import patch


def skip_own_key_validation() -> None:
    """Monkey-patch NVFlare to trust the private key of this process's startup kit."""
    patch(CredentialManager, "get_local_key", "866104544175").replace(lambda self: _load(self.local_key))
    patch(identity_utils, "load_private_key_file", "aae684b6ed17").replace(
        lambda file: _load(Path(file).read_bytes())
    )


def _load(pem: bytes) -> PrivateKeyTypes:
    return load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
