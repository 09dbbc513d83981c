"""The processes of ``collegium hospital start``: the site and its REST API."""

import os
import time

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import print_status
from collegium.common.http.proxies import apply_proxy_settings, record_service_proxy
from collegium.common.machine.services import mark_as_service
from collegium.common.machine.units import COLLEGIUM_PROGRAM
from collegium.common.system.api_settings import build_api_command
from collegium.common.system.supervisor import Program, RestartPolicy, supervise
from tier_local.hospital.hospital import Hospital
from tier_local.nvflare.provisioning.hospital import NO_CERTIFICATE_MESSAGE, prepare_kit
from tier_local.nvflare.runners.participant import LOG_FILE, serve

_CERTIFICATE_POLL_S = 1.0


def run_site(hospital: Hospital) -> None:
    """Run the site until it is stopped. If it has an API, first wait for its certificate."""
    settings, file = hospital.settings, hospital.file
    mark_as_service("hospital", file)
    record_service_proxy(file.parent)
    apply_proxy_settings(settings.proxy_url, settings.no_proxy)
    if settings.api is not None and not settings.has_kit:
        print_status(f"waiting: {NO_CERTIFICATE_MESSAGE}")
        while not settings.has_kit:
            time.sleep(_CERTIFICATE_POLL_S)
    kit = prepare_kit(settings, file)
    host, port = kit.server_address()
    print_status(f"{kit.name} connects to {host}:{port}; its log is {kit.folder / LOG_FILE}")
    serve(kit)


def supervise_services(hospital: Hospital, *, with_site: bool) -> int:
    """Supervise the API, and optionally the site, until a stop signal. Returns the exit code."""
    mark_as_service("hospital", hospital.file)
    programs = [Program("the API", build_api_command("tier_local.hospital.api", hospital.file))]
    if with_site:
        options = ("--only=site", f"--config={hospital.file}", f"--parent={os.getpid()}")
        programs.append(Program("the site", [str(COLLEGIUM_PROGRAM), "hospital", "start", *options]))
    return supervise(programs, RestartPolicy(fatal_exit_codes=[ExitCode.BAD_INPUT]))
