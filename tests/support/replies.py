"""Readers for the message with which a site replied."""

from typing import Any

from collegium.common.cli.exit_codes import ExitCode
from tier_local.common.rules import Rule
from tier_local.messages import Failure, Meta, decode_reply


def decode_success(meta: Meta) -> Any:
    reply = decode_reply(meta)
    assert not isinstance(reply, Failure), reply
    return reply


def decode_failure(meta: Meta) -> tuple[ExitCode, str] | None:
    return (reply.exit_code, reply.message) if isinstance(reply := decode_reply(meta), Failure) else None


def decode_refusal_rule(meta: Meta) -> Rule | None:
    return reply.rule if isinstance(reply := decode_reply(meta), Failure) else None
