"""Translation of exceptions into the errors of the ``hub`` commands."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from collegium.common.chain.key_file import ChainKeyError
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, bad_input
from collegium.common.system.privileges import InstallationUnreadableError, UnsafePathError
from collegium.common.system.settings_file import InvalidSettingsError
from collegium.common.system.setup import SystemSetupError
from collegium.common.web.errors import ApiError
from contracts.errors import ProtocolError
from contracts.protocol.deployment import OtherContractVersionError
from orchestrator.chain.ports import ChainError, ContractRevertError
from orchestrator.cli.server import translate_database_errors
from orchestrator.settings import SettingsError


@contextmanager
def translate_errors() -> Iterator[None]:
    """Re-raise expected failures in the block as ``CommandError``, with an error code and exit code."""
    try:
        with translate_database_errors():
            yield
    except SystemSetupError as error:
        raise CommandError(str(error)) from error
    except (
        UnsafePathError,
        InstallationUnreadableError,
        InvalidSettingsError,
        OtherContractVersionError,
    ) as error:
        raise bad_input(str(error), error.code) from error
    except (SettingsError, ProtocolError, ChainKeyError) as error:
        raise bad_input(str(error), "bad_settings") from error
    except ContractRevertError as error:
        raise CommandError(str(error), code="refused", exit_code=ExitCode.REFUSED) from error
    except ChainError as error:
        raise CommandError(
            f"chain request failed: {error}; check rpc_url in hub.toml", code="chain_error"
        ) from error
    except OSError as error:
        message = f"{error.filename}: {error.strerror}" if error.filename else str(error)
        raise CommandError(message, code="bad_file") from error
    except (ApiError, ValueError, subprocess.TimeoutExpired) as error:
        raise CommandError(str(error)) from error
