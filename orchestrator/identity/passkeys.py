"""Passkey registration and sign-in (W3C Web Authentication Level 3), using py_webauthn.

Invariants:

* Passkeys are bound to the host of `public_url`, regardless of the request's Host header.
* A challenge works once. It is stored only after use, so unauthenticated clients cannot fill a table.
* Adding a passkey needs a fresh session, opened with the user's sign-in link or another passkey.
"""

import json
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

import webauthn
from sqlalchemy import select
from webauthn.helpers import (
    parse_authentication_credential_json,
    parse_client_data_json,
    parse_registration_credential_json,
    structs,
)
from webauthn.helpers.exceptions import WebAuthnException

from collegium.common.web.audit_context import set_audit_caller
from collegium.common.web.errors import (
    ConflictError,
    NotAllowedError,
    UnauthenticatedError,
    UnprocessableError,
)
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.identity.challenges import Challenge, Challenges
from orchestrator.identity.revocation import collect_issuers
from orchestrator.identity.sessions import SESSION_S
from orchestrator.identity.tables import PasskeyRecord, UserRecord
from orchestrator.web.access.principal import Principal

MAX_PASSKEYS = 10
_MAX_ID_BYTES = 1023
_ANYBODY = 0
# py_webauthn raises these for malformed JSON, CBOR and keys.
_MALFORMED = (WebAuthnException, ValueError, TypeError, LookupError, AttributeError, RecursionError)


@dataclass(frozen=True)
class PasskeyService:
    """Runs the WebAuthn registration and authentication ceremonies."""

    database: Database
    clock: WallClock
    public_url: str

    @property
    def is_supported(self) -> bool:
        """Whether browsers allow passkeys here: that needs a host name, and HTTPS except on localhost."""
        try:
            ip_address(self._host)
        except ValueError:
            return self._host == "localhost" or self._origin.startswith("https:")
        return False

    def begin_registration(self, session: Principal) -> Any:
        """Return the WebAuthn options with which the browser registers a passkey for the signed-in user.

        Raises:
            NotAllowedError: The session is too old, or is not a passkey user's.
        """
        with self.database.read() as unit:
            user = self._owner(unit, session)
        options = webauthn.generate_registration_options(
            rp_id=self._host,
            rp_name="Collegium",
            user_name=user.name,
            user_id=str(user.id).encode(),
            challenge=self._challenges.issue(user.id).nonce.encode(),
            authenticator_selection=structs.AuthenticatorSelectionCriteria(
                resident_key=structs.ResidentKeyRequirement.REQUIRED,
                user_verification=structs.UserVerificationRequirement.REQUIRED,
            ),
            exclude_credentials=[
                structs.PublicKeyCredentialDescriptor(id=each.credential) for each in user.passkeys
            ],
        )
        return json.loads(webauthn.options_to_json(options))

    def add(self, session: Principal, response: str, name: str) -> None:
        """Verify and store a new passkey.

        Args:
            session: The user, who must have signed in recently.
            response: The browser's registration response, as JSON.
            name: The user's name for the passkey.

        Raises:
            NotAllowedError: The session is too old, or is not a passkey user's.
            UnprocessableError: The response is invalid.
            ConflictError: The user has too many passkeys.
        """
        try:
            credential = parse_registration_credential_json(response)
            challenge = self._verify_challenge(credential.response.client_data_json, session.user or _ANYBODY)
            made = webauthn.verify_registration_response(credential=credential, **self._expected(challenge))
        except _MALFORMED as error:
            raise UnprocessableError(
                "the browser did not return a valid passkey for this hub", code="bad_passkey"
            ) from error
        with self.database.write() as unit:
            user = self._owner(unit, session)
            if len(user.passkeys) >= MAX_PASSKEYS or len(made.credential_id) > _MAX_ID_BYTES:
                raise ConflictError(f"you have {MAX_PASSKEYS} passkeys, or this one's id is too long")
            self._challenges.consume(unit, challenge, session)
            key, now_unix_s = made.credential_public_key, self.clock.now_unix_s()
            issuers = collect_issuers(unit, session, now_unix_s)
            unit.add(
                PasskeyRecord(
                    user.id, name, made.credential_id, key, made.sign_count, now_unix_s, issuers=issuers
                )
            )

    def begin_authentication(self) -> Any:
        """Return the WebAuthn authentication options, for any passkey of this hub."""
        options = webauthn.generate_authentication_options(
            rp_id=self._host,
            challenge=self._challenges.issue(_ANYBODY).nonce.encode(),
            user_verification=structs.UserVerificationRequirement.REQUIRED,
        )
        return json.loads(webauthn.options_to_json(options))

    def authenticate(self, response: str) -> Principal:
        """Verify a browser's WebAuthn assertion and return the passkey's user.

        Marks the challenge as used, and updates the passkey's signature counter and time of last use.

        Raises:
            UnauthenticatedError: The passkey is unknown, or the response is invalid, expired or replayed.
        """
        refusal = UnauthenticatedError("this passkey is not known here, or took too long", code="bad_passkey")
        try:
            credential = parse_authentication_credential_json(response)
            challenge = self._verify_challenge(credential.response.client_data_json, _ANYBODY)
            with self.database.read() as unit:
                known = unit.scalar(select(PasskeyRecord).filter_by(credential=credential.raw_id))
            if known is None:
                raise refusal
            proved = webauthn.verify_authentication_response(
                credential=credential,
                credential_public_key=known.public_key,
                credential_current_sign_count=known.sign_count,
                **self._expected(challenge),
            )
        except _MALFORMED as error:
            raise refusal from error
        with self.database.write() as unit:
            passkey, user = unit.get(PasskeyRecord, known.id), unit.get(UserRecord, known.user)
            if passkey is None or user is None:
                raise refusal
            user.seen_unix_s = passkey.used_unix_s = self.clock.now_unix_s()
            passkey.sign_count = proved.new_sign_count
            holder = replace(user.holder("passkey", user.seen_unix_s + SESSION_S), passkey=passkey.id)
            self._challenges.consume(unit, challenge, holder)
            set_audit_caller(holder.name, holder.role, holder.account)
        return holder

    def _owner(self, unit: UnitOfWork, session: Principal) -> UserRecord:
        user = None if session.user is None else unit.get(UserRecord, session.user)
        if user is None or user.sign_in_method != "passkey" or not session.is_fresh(self.clock.now_unix_s()):
            raise NotAllowedError("a passkey is added soon after signing in by a user's link or passkey")
        return user

    def _verify_challenge(self, client_data: bytes, user: int) -> Challenge:
        """Return the challenge in the client data, or raise `ValueError` if it is foreign or expired."""
        challenge = self._challenges.read(parse_client_data_json(client_data).challenge.decode())
        if challenge is None or challenge.subject != user:
            raise ValueError("another challenge")
        return challenge

    def _expected(self, challenge: Challenge) -> dict[str, Any]:
        return {
            "expected_challenge": challenge.nonce.encode(),
            "expected_rp_id": self._host,
            "expected_origin": self._origin,
            "require_user_verification": True,
        }

    @property
    def _host(self) -> str:
        return urlsplit(self.public_url).hostname or ""

    @property
    def _origin(self) -> str:
        url = urlsplit(self.public_url.lower())
        return f"{url.scheme}://{url.netloc}".removesuffix({"https": ":443"}.get(url.scheme, ":80"))

    @cached_property
    def _challenges(self) -> Challenges:
        return Challenges(self.database, self.clock, "passkey")
