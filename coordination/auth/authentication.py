"""The authentication settings, and the per-connection state that auth and SASL requests add identities to.

ZooKeeper counterparts: ProviderRegistry, ServerCnxn (authInfo, zooKeeperSaslServer), AuthenticationHelper, and the two
requests in ZooKeeperServer.processPacket.

* `identities` is replaced rather than mutated, so a request keeps the identities that it was accepted with.
* A failed authentication closes the connection, unless `allowSaslFailedClients` lets it continue unauthenticated.
* If a scheme is enforced, a connection may send only auth and SASL requests until it has an identity in that scheme.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.auth.acl import (
    DIGEST_ALGORITHMS,
    ENSEMBLE,
    SUPER_SCHEME,
    AccessControl,
    DigestScheme,
    Identity,
    IpScheme,
    Peer,
    SaslScheme,
    Scheme,
    X509Scheme,
)
from coordination.errors import AuthFailedError, SessionClosedRequireSaslAuthError
from coordination.secret import Secret
lazy from coordination.auth import sasl
lazy from coordination.auth.sasl import DONE, DigestMd5Server, SaslError

# --- settings, read from zoo.cfg and the properties at startup
#
# * An unrecognised zoo.cfg key `x.y` is treated as the property `zookeeper.x.y` (QuorumPeerConfig.parseProperties).
# * Settings never load code. Provider class names are looked up in a table, and unknown ones are rejected.
# * ip is always enabled, and digest unless it is turned off. sasl and x509 need a provider entry, except that a secure
#   port enables x509.

PROVIDERS = "zookeeper.authProvider."
_KEYS = """
DigestAuthenticationProvider.digestAlg DigestAuthenticationProvider.enabled DigestAuthenticationProvider.superDigest
SASLAuthenticationProvider.superPassword X509AuthenticationProvider.superUser allowSaslFailedClients
enforce.auth.enabled enforce.auth.schemes ensembleAuthName java.security.auth.login.config letAnySaslUserDoX
sasl.serverconfig sessionRequireClientSASLAuth skipACL superUser
"""
KEYS = frozenset(_KEYS.split())
"""The keys that this module reads, as they appear in zoo.cfg."""

_PACKAGE = "org.apache.zookeeper.server.auth."
_CLASSES = {
    _PACKAGE + "DigestAuthenticationProvider": "digest",
    _PACKAGE + "IPAuthenticationProvider": "ip",
    _PACKAGE + "X509AuthenticationProvider": "x509",
    _PACKAGE + "SASLAuthenticationProvider": "sasl",
    _PACKAGE + "EnsembleAuthenticationProvider": ENSEMBLE,
}


class AuthSettingsError(ValueError):
    """An authentication setting is invalid. The message names the property and suggests a fix."""


@dataclass(frozen=True)
class AuthSettings:
    schemes: Mapping[str, Scheme] = field(default_factory=lambda: {"ip": IpScheme(), "digest": DigestScheme()})
    skip_acl: bool = False
    sasl_users: Mapping[str, Secret] | None = None  # None: there is no JAAS file
    sasl_super_users: frozenset[str] = frozenset()
    enforced_schemes: frozenset[str] = frozenset()  # empty: authentication is optional
    allow_failed_sasl: bool = False
    ensemble_names: frozenset[str] | None = None
    """The ensemble names that clients may ask for with the `ensemble` scheme.

    An empty set accepts any name, and None disables the scheme.
    """

    def access_control(self) -> AccessControl:
        return AccessControl(self.schemes, skip=self.skip_acl)


def knows(key: str) -> bool:
    """Return whether `key` is an authentication setting. It is given without the `zookeeper.` prefix."""
    return key in KEYS or key.startswith(("authProvider.", "superUser."))


def read(properties: Mapping[str, str], *, jaas_text: str | None = None, secure: bool = False) -> AuthSettings:
    """Parse the authentication settings. `jaas_text` is the content of the `java.security.auth.login.config` file."""
    schemes = _schemes(properties, secure=secure)
    return AuthSettings(
        schemes=schemes,
        skip_acl=properties.get("zookeeper.skipACL", "no") == "yes",
        sasl_users=None if jaas_text is None else _sasl_users(properties, jaas_text),
        sasl_super_users=frozenset(
            value
            for key, value in properties.items()
            if key == "zookeeper.superUser" or key.startswith("zookeeper.superUser.")
        ),
        enforced_schemes=_enforced(properties, schemes),
        allow_failed_sasl=_true(properties, "zookeeper.allowSaslFailedClients"),
        ensemble_names=_ensemble_names(properties),
    )


def _true(properties: Mapping[str, str], key: str, default: str = "false") -> bool:
    """Parse a boolean property. Anything but true or false is an error, so that a typo cannot disable a check."""
    text = properties.get(key, default).strip().lower()
    if text not in ("true", "false"):
        raise AuthSettingsError(f"{key} = {properties[key]} is neither true nor false. Correct it")
    return text == "true"


def _names(properties: Mapping[str, str], key: str) -> list[str]:
    return [name.strip() for name in properties.get(key, "").split(",") if name.strip()]


def _ensemble_names(properties: Mapping[str, str]) -> frozenset[str] | None:
    providers = (value.strip() for key, value in properties.items() if key.startswith(PROVIDERS))
    if ENSEMBLE not in map(_CLASSES.get, providers):
        return None
    return frozenset(_names(properties, "zookeeper.ensembleAuthName"))


def _schemes(properties: Mapping[str, str], *, secure: bool) -> dict[str, Scheme]:
    wanted = ["ip"]
    if _true(properties, "zookeeper.DigestAuthenticationProvider.enabled", "true"):
        wanted.append("digest")
    if secure:
        wanted.append("x509")
    for key in sorted(properties):
        if key.startswith(PROVIDERS):
            class_name = properties[key].strip()
            if class_name not in _CLASSES:
                known = ", ".join(sorted(_CLASSES))
                raise AuthSettingsError(
                    f"{key} = {class_name}: this server loads no classes. "
                    f"The built-in providers are {known}; use one of them, or remove the line"
                )
            if _CLASSES[class_name] != ENSEMBLE:
                wanted.append(_CLASSES[class_name])
    return {name: _scheme(name, properties) for name in dict.fromkeys(wanted)}


def _scheme(name: str, properties: Mapping[str, str]) -> Scheme:
    if name == "digest":
        algorithm = properties.get("zookeeper.DigestAuthenticationProvider.digestAlg", "SHA1").strip()
        if algorithm.upper() not in DIGEST_ALGORITHMS:
            known = ", ".join(DIGEST_ALGORITHMS)
            raise AuthSettingsError(
                f"zookeeper.DigestAuthenticationProvider.digestAlg = {algorithm}: unsupported digest algorithm. "
                f"Use one of {known}"
            )
        super_digest = properties.get("zookeeper.DigestAuthenticationProvider.superDigest", "").strip()
        return DigestScheme(Secret(super_digest.encode()) if super_digest else None, algorithm)
    if name == "x509":
        return X509Scheme(properties.get("zookeeper.X509AuthenticationProvider.superUser"))
    if name == "sasl":
        return SaslScheme(properties.get("zookeeper.letAnySaslUserDoX"))
    return IpScheme()


def _sasl_users(properties: Mapping[str, str], jaas_text: str) -> dict[str, Secret]:
    section = properties.get("zookeeper.sasl.serverconfig", "Server")
    try:
        users = sasl.digest_users(jaas_text, section)
    except sasl.JaasError as error:
        raise AuthSettingsError(
            f"the JAAS file (java.security.auth.login.config) cannot be used: {error}. Correct it, or remove the "
            "property"
        ) from None
    if "zookeeper.SASLAuthenticationProvider.superPassword" in properties and "super" in users:
        users["super"] = Secret(properties["zookeeper.SASLAuthenticationProvider.superPassword"].encode())
    return users


def _enforced(properties: Mapping[str, str], schemes: Mapping[str, Scheme]) -> frozenset[str]:
    if _true(properties, "zookeeper.sessionRequireClientSASLAuth"):
        wanted = ["sasl"]
    elif _true(properties, "zookeeper.enforce.auth.enabled"):
        wanted = _names(properties, "zookeeper.enforce.auth.schemes")
        if not wanted:
            raise AuthSettingsError(
                "zookeeper.enforce.auth.enabled is true and zookeeper.enforce.auth.schemes is empty: no client could "
                "connect. Name schemes, or set it to false"
            )
    else:
        return frozenset()
    for scheme in wanted:
        if scheme not in schemes:
            raise AuthSettingsError(
                f"scheme {scheme} is enforced but not enabled. Add its provider ({PROVIDERS}N=...), or enforce one of "
                f"{', '.join(sorted(schemes))}"
            )
    return frozenset(wanted)


# --- connections


class AuthResult(NamedTuple):
    """The outcome of an authentication request.

    Attributes:
        code: The error code for the reply, or 0 for success.
        token: The SASL token for the reply, if any.
        close: Close the connection after the reply.
        why: The reason, for the server's log.
        answered: If false, close the connection without replying.
    """

    code: int = 0
    token: bytes | None = None
    close: bool = False
    why: str = ""
    answered: bool = True


def _auth_failed(why: str) -> AuthResult:
    return AuthResult(AuthFailedError.code, close=True, why=why)


IDENTITIES_MAX = 1000
"""The maximum number of identities per connection. Every ACL check iterates over all of them."""
IDENTITY_LENGTH_MAX = 1024
"""The maximum length of an identity, in characters, because `auth` entries copy it into ACLs.

A password may be longer, since only its hash is stored.
"""
_SHOWN_MAX = 80  # how many characters of client-supplied text to log


class ConnectionAuth:
    """The authentication state of one connection. Its first identity is the client's IP address."""

    __slots__ = ("_nonce", "_peer", "_sasl", "_settings", "identities")

    def __init__(self, settings: AuthSettings, address: str, nonce: str = "") -> None:
        """Start with only the `ip` identity. `nonce` is random text for SASL, and may be empty if SASL is disabled."""
        self._settings = settings
        self._peer = Peer(address)
        self._nonce = nonce
        self._sasl: DigestMd5Server | None = None
        self.identities: tuple[Identity, ...] = settings.schemes["ip"].prove(self._peer, b"")

    def certified(self, certificate: bytes) -> AuthResult:
        """Add the x509 identity from a certificate that TLS has verified.

        If its subject cannot be parsed, the verdict closes the connection.
        """
        self._peer = self._peer._replace(certificate=certificate)
        scheme = self._settings.schemes.get("x509")
        proven = () if scheme is None else scheme.prove(self._peer, b"")
        self._add(proven)
        if scheme is not None and not proven:
            return _auth_failed("the subject of the client's certificate cannot be read")
        return AuthResult()

    def auth(self, scheme_name: str, credential: bytes | None) -> AuthResult:
        """Handle an auth request.

        The digest scheme rejects a null credential, but accepts an empty one.
        """
        if scheme_name == ENSEMBLE and self._settings.ensemble_names is not None:
            return self._check_ensemble(credential or b"", self._settings.ensemble_names)
        scheme = self._settings.schemes.get(scheme_name)
        if scheme is None:
            known = ", ".join(self._settings.schemes)
            return _auth_failed(f"no authentication scheme {scheme_name[:_SHOWN_MAX]!r}; there are {known}")
        missing = credential is None and scheme_name == DigestScheme.name
        proven = () if missing else scheme.prove(self._peer, credential or b"")
        if not proven:
            return _auth_failed(f"authentication failed for scheme {scheme_name}")
        if (length := max(len(identity.id) for identity in proven)) > IDENTITY_LENGTH_MAX:
            return _auth_failed(f"an identity of {length} characters; at most {IDENTITY_LENGTH_MAX} are allowed")
        if len(self.identities) >= IDENTITIES_MAX:
            return _auth_failed(f"the connection has {len(self.identities)} identities, which is the limit")
        self._add(proven)
        return AuthResult()

    def sasl(self, token: bytes) -> AuthResult:
        """Handle a SASL request.

        Each connection gets one SASL exchange. Once it has succeeded or failed, further tokens are rejected.
        """
        users = self._settings.sasl_users
        if users is None:
            return AuthResult()  # like ZooKeeper without a JAAS file: an empty reply and no identity
        if self._sasl is None:
            self._sasl = DigestMd5Server(users, self._nonce)
        try:
            answer = self._sasl.step(token)
        except SaslError as error:
            return self._sasl_failed(str(error))
        if self._sasl.state is DONE:
            assert self._sasl.user is not None
            self._add((Identity("sasl", self._sasl.user),))
            if self._sasl.user in self._settings.sasl_super_users:
                self._add((Identity(SUPER_SCHEME, ""),))
        return AuthResult(token=answer)

    def rejection(self) -> AuthResult | None:
        """Return the verdict that rejects ordinary requests if the connection lacks an enforced scheme, or else None.

        Source: AuthenticationHelper.enforceAuthentication.
        """
        enforced = self._settings.enforced_schemes
        if not enforced or any(identity.scheme in enforced for identity in self.identities):
            return None
        why = f"the connection has authenticated with none of {', '.join(sorted(enforced))}"
        return AuthResult(SessionClosedRequireSaslAuthError.code, close=True, why=why)

    def _check_ensemble(self, credential: bytes, names: frozenset[str]) -> AuthResult:
        """Check the ensemble name that the client expects against this ensemble's `names`.

        On a mismatch, the connection is closed without a reply. An error reply would be fatal for the client, whereas a
        closed connection makes it try its next server (source: EnsembleAuthenticationProvider).
        """
        name = credential.decode(errors="replace")
        if not name or not names or name in names:
            return AuthResult()
        return AuthResult(close=True, why=f"the client looks for the ensemble {name[:_SHOWN_MAX]!r}", answered=False)

    def _sasl_failed(self, why: str) -> AuthResult:
        if "sasl" in self._settings.enforced_schemes:
            return AuthResult(SessionClosedRequireSaslAuthError.code, close=True, why=why)
        if self._settings.allow_failed_sasl:
            return AuthResult(why=f"{why}; the connection stays unauthenticated")
        return _auth_failed(why)

    def _add(self, proven: tuple[Identity, ...]) -> None:
        self.identities = (*self.identities, *(each for each in proven if each not in self.identities))
