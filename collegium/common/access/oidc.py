"""OpenID Connect client: the authorization code flow with PKCE (Authlib and joserfc).

Only endpoints from the configured issuer's discovery document are used. Redirects are not followed, and every
request has a timeout.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, urlsplit

import httpx
from authlib.oauth2.rfc6749.parameters import prepare_grant_uri
from authlib.oauth2.rfc7636 import create_s256_code_challenge
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet
from pydantic import BaseModel, ConfigDict, ValidationError

from collegium.common.access.single_sign_on import OidcAttempt, OidcIdentity
from collegium.common.http.client import open_client
from collegium.common.system.clock_skew import MAX_CLOCK_SKEW_S
from collegium.common.web.errors import UnauthenticatedError, UnavailableError

_TIMEOUT_S = 10.0
_MAX_TOKEN_CHARACTERS = 16_384
_ALGORITHMS = ("RS256", "PS256", "ES256", "EdDSA")
_SCOPES = "openid profile email"

logger = logging.getLogger(__name__)


class _Discovery(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None


@dataclass(frozen=True)
class OidcProvider:
    """An OpenID Connect provider and a client's registration there.

    Attributes:
        issuer: The provider's issuer URL.
        client_id: The client's id.
        client_secret: The client's secret.
        role_claim: The claim that determines the role, in the ID token or else in UserInfo.
        scopes: Scopes in addition to openid, profile and email.
        allows_http: Accept endpoints without TLS, for development.
    """

    issuer: str
    client_id: str
    client_secret: str = field(repr=False)
    role_claim: str
    scopes: tuple[str, ...] = ()
    allows_http: bool = False

    def begin(self, attempt: OidcAttempt, redirect_url: str) -> str:
        """Return the provider's authorization URL for a sign-in, with state, nonce and PKCE challenge.

        Raises:
            UnavailableError: The provider's discovery document cannot be fetched.
        """
        url = prepare_grant_uri(
            self._discover().authorization_endpoint,
            client_id=self.client_id,
            response_type="code",
            redirect_uri=redirect_url,
            scope=" ".join((_SCOPES, *self.scopes)),
            state=attempt.state,
            nonce=attempt.nonce,
            code_challenge=create_s256_code_challenge(attempt.verifier),
            code_challenge_method="S256",
        )
        return str(url)

    def finish(self, attempt: OidcAttempt, redirect_url: str, code: str, issuer: str | None) -> OidcIdentity:
        """Exchange an authorization code for the user's verified identity.

        Args:
            attempt: The state, nonce and PKCE verifier of this sign-in.
            redirect_url: The redirect URL that was passed to `begin`.
            code: The authorization code.
            issuer: The callback's `iss` parameter, if present (RFC 9207).

        Raises:
            UnauthenticatedError: The code or ID token is invalid.
            UnavailableError: The provider cannot be reached.
        """
        if issuer is not None and issuer != self.issuer:
            raise UnauthenticatedError("the response comes from another identity provider")
        found = self._discover()
        grant = {"code": code, "code_verifier": attempt.verifier, "redirect_uri": redirect_url}
        tokens = self._request_json(found.token_endpoint, {"grant_type": "authorization_code", **grant})
        error = tokens.get("error") if isinstance(tokens, dict) else "invalid_response"
        if error is not None:
            logger.warning("the identity provider refused a sign-in with the error %.80r", error)
            if error in ("invalid_client", "unauthorized_client"):
                raise UnavailableError(
                    "the identity provider refuses this application; ask the administrator to check its "
                    "client ID, and whether its secret has expired"
                )
            raise UnauthenticatedError("the identity provider does not confirm this sign-in; try again")
        claims = self._claims(str(tokens.get("id_token", "")), found, attempt.nonce)
        values = _texts(claims.get(self.role_claim))
        if values is None and found.userinfo_endpoint is not None:
            user_info = self._request_json(found.userinfo_endpoint, token=str(tokens.get("access_token")))
            # OpenID Connect Core, section 5.3.2.
            if not isinstance(user_info, dict) or user_info.get("sub") != claims["sub"]:
                raise UnauthenticatedError("the identity provider's UserInfo describes somebody else")
            values = _texts(user_info.get(self.role_claim))
        return OidcIdentity(
            subject=str(claims["sub"]),
            name=str(claims.get("preferred_username") or claims.get("email") or claims["sub"]),
            values=values,
        )

    def _claims(self, id_token: str, found: _Discovery, nonce: str) -> Mapping[str, Any]:
        if len(id_token) > _MAX_TOKEN_CHARACTERS:
            raise UnauthenticatedError("the identity provider's token is too long")
        try:
            keys = KeySet.import_key_set(self._request_json(found.jwks_uri))
            token = jwt.decode(id_token, keys, algorithms=list(_ALGORITHMS))
            jwt.JWTClaimsRegistry(
                leeway=MAX_CLOCK_SKEW_S,
                iss={"essential": True, "value": self.issuer},
                aud={"essential": True, "value": self.client_id},
                sub={"essential": True},
                exp={"essential": True},
                iat={"essential": True},
                nonce={"essential": True, "value": nonce},
            ).validate(token.claims)
        except (JoseError, ValueError, KeyError, TypeError) as error:
            raise UnauthenticatedError(
                "the identity provider's token is not valid for this sign-in"
            ) from error
        audience = token.claims["aud"]
        if isinstance(audience, list) and len(audience) > 1 and token.claims.get("azp") != self.client_id:
            raise UnauthenticatedError("the identity provider's token was made for somebody else")
        return token.claims

    def _discover(self) -> _Discovery:
        try:
            found = _Discovery.model_validate(
                self._request_json(self.issuer.rstrip("/") + "/.well-known/openid-configuration")
            )
        except ValidationError as error:
            raise UnavailableError("the identity provider's discovery document cannot be read") from error
        if found.issuer != self.issuer:
            raise UnavailableError("the identity provider's issuer differs from the configured one")
        for url in (
            found.authorization_endpoint,
            found.token_endpoint,
            found.jwks_uri,
            found.userinfo_endpoint,
        ):
            if url is not None and urlsplit(url).scheme != "https" and not self.allows_http:
                raise UnavailableError("the identity provider's addresses are not https")
        return found

    def _request_json(self, url: str, form: dict[str, str] | None = None, *, token: str | None = None) -> Any:
        """GET a URL, or POST a form, and return the JSON body. A POST's 4xx body is returned too."""
        # The provider decodes both, and would read a plus sign as a space (RFC 6749, section 2.3.1).
        login = (quote(self.client_id, safe=""), quote(self.client_secret, safe="")) if form else None
        headers = {} if token is None else {"Authorization": f"Bearer {token}"}
        try:
            with open_client(timeout_s=_TIMEOUT_S) as client:
                response = client.request(
                    "POST" if form else "GET", url, data=form, auth=login, headers=headers
                )
            if response.status_code != httpx.codes.OK and not (form and response.is_client_error):
                raise UnavailableError(f"the identity provider returned HTTP {response.status_code}")
            return response.json()
        except (httpx.HTTPError, ValueError) as error:
            # Log the cause but do not return it: it may name internal hosts.
            logger.warning("the identity provider is not responding: %s", error)
            raise UnavailableError("the identity provider is not responding") from error


def _texts(value: object) -> frozenset[str] | None:
    """Return a claim's string values, or None unless it is one string or a list."""
    if isinstance(value, str):
        return frozenset((value,))
    if isinstance(value, list):
        return frozenset(each for each in value if isinstance(each, str))
    return None
