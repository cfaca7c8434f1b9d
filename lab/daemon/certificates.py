"""The lab's own certificate authority, its server's certificate, and the API token."""

import ipaddress
import uuid
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from common.atomic_file import write_bytes

CA_NAME = "pve-root-ca.pem"
TOKEN_NAME = "api-token"
CA_LIFE = timedelta(days=3650)
CERTIFICATE_LIFE = timedelta(days=730)
RENEW_BEFORE = timedelta(days=30)


def ensure_certificate(state: Path, addresses: Sequence[str], *, as_pve: bool = False) -> tuple[Path, Path, Path]:
    """Create a certificate for `addresses` (IPs and host names) if needed; returns PEM files (certificate, key, CA).

    `as_pve`: the CA has no key usage, like Proxmox VE's until 2026-03. Python's strict verification rejects it.

    The CA is created once. The certificate is replaced when it expires soon, when another CA signed it, or when it
    lacks an address. Raises ValueError when the CA's key is not an EC key.
    """
    state.mkdir(parents=True, exist_ok=True)
    ca_path, ca_key_path = state / CA_NAME, state / "pve-root-ca.key"
    certificate_path, key_path = state / "pve-ssl.pem", state / "pve-ssl.key"
    if not (ca_path.exists() and ca_key_path.exists()):
        _create_ca(ca_path, ca_key_path, key_usage=not as_pve)
    ca = x509.load_pem_x509_certificate(ca_path.read_bytes())
    names = _to_general_names(addresses)
    if not (certificate_path.exists() and key_path.exists() and _is_valid_for(certificate_path, key_path, ca, names)):
        ca_key = serialization.load_pem_private_key(ca_key_path.read_bytes(), None)
        if not isinstance(ca_key, ec.EllipticCurvePrivateKey):
            raise ValueError(f"{ca_key_path}: expected an EC key; delete it and {ca_path} to create a new CA")
        _create_server_certificate(certificate_path, key_path, ca, ca_key, names)
    return certificate_path, key_path, ca_path


def ensure_factory_certificate(state: Path) -> tuple[Path, Path]:
    """The files of a certificate and its key; it is self-signed and names only `testhost`, like OpenBMC's."""
    path, key_path = state / "bmc.pem", state / "bmc.key"
    if not path.exists():
        key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=testhost")
        _write_pair(path, key_path, _builder(name, name, key.public_key(), CA_LIFE).sign(key, hashes.SHA256()), key)
    return path, key_path


def ensure_token(state: Path) -> str:
    """Return the API token's secret; creates it, in a file only root can read, if there is none."""
    state.mkdir(parents=True, exist_ok=True)
    path = state / TOKEN_NAME
    if not path.exists():
        write_bytes(path, str(uuid.uuid4()).encode(), 0o600)
    return path.read_text().strip()


def _to_general_names(addresses: Sequence[str]) -> list[x509.GeneralName]:
    names: list[x509.GeneralName] = []
    for address in addresses:
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(address)))
        except ValueError:
            names.append(x509.DNSName(address))
    return names


def _is_valid_for(path: Path, key_path: Path, ca: x509.Certificate, names: Sequence[x509.GeneralName]) -> bool:
    certificate = x509.load_pem_x509_certificate(path.read_bytes())
    key = serialization.load_pem_private_key(key_path.read_bytes(), None)
    if key.public_key() != certificate.public_key():  # the lab was killed after it had written only one of them
        return False
    certificate_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    try:
        certificate.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return set(names) <= set(certificate_names) and certificate.not_valid_after_utc - RENEW_BEFORE > datetime.now(UTC)


def _distinguished_name(common_name: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "haproof lab"),
            x509.NameAttribute(NameOID.COMMON_NAME, common_name),
        ]
    )


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, life: timedelta
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + life)
    )


def _key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )


def _write_pair(path: Path, key_path: Path, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    write_bytes(key_path, key.private_bytes(encoding, form, serialization.NoEncryption()), 0o600)
    write_bytes(path, certificate.public_bytes(encoding))


def _create_ca(path: Path, key_path: Path, *, key_usage: bool) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    # The name is unique, so that a client which kept an older lab's CA fails with "unknown issuer".
    name = _distinguished_name(f"haproof lab root CA {uuid.uuid4()}")
    public = key.public_key()
    identifier = x509.SubjectKeyIdentifier.from_public_key(public)
    builder = (
        _builder(name, name, public, CA_LIFE)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(identifier, critical=False)
    )
    if key_usage:
        builder = builder.add_extension(_key_usage(is_ca=True), critical=True)
    _write_pair(path, key_path, builder.sign(key, hashes.SHA256()), key)


def _create_server_certificate(
    path: Path,
    key_path: Path,
    ca: x509.Certificate,
    ca_key: ec.EllipticCurvePrivateKey,
    names: Sequence[x509.GeneralName],
) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = (
        _builder(_distinguished_name("pve"), ca.subject, key.public_key(), CERTIFICATE_LIFE)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        .sign(ca_key, hashes.SHA256())
    )
    _write_pair(path, key_path, certificate, key)
