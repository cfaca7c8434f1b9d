"""Signs a run's folder, and verifies it: an in-toto statement in a DSSE envelope.

Format: in-toto attestation v1 with the test-result predicate v0.1; every file of the folder is one of its subjects.
"""

import json
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)
from google.protobuf.json_format import MessageToDict, Parse, ParseError
from in_toto_attestation.v1.resource_descriptor import ResourceDescriptor
from in_toto_attestation.v1.statement import Statement
from in_toto_attestation.v1.statement_pb2 import Statement as StatementMessage
from securesystemslib.dsse import Envelope
from securesystemslib.exceptions import VerificationError
from securesystemslib.signer import CryptoSigner, SSlibKey

from certificate.record import ATTESTATION, Record
from certificate.verdict import Outcome
from common.digests import digest
from common.errors import CommandError
from common.folders import find_user_folder
from common.verdict import Verdict

FILE, PUBLIC_KEY = ATTESTATION, "signer.pem"
PAYLOAD_TYPE = "application/vnd.in-toto+json"
PREDICATE_TYPE = "https://in-toto.io/attestation/test-result/v0.1"
RESULTS: Mapping[Outcome, str] = {
    Outcome.CERTIFIED: "PASSED",
    Outcome.LIMITED: "WARNED",
    Outcome.CHECKED: "WARNED",
    Outcome.NOT_CERTIFIED: "FAILED",
    Outcome.INCONCLUSIVE: "FAILED",
}


class NotSigned(CommandError):
    """There is no attestation, or none that can be read; the message says why."""


@dataclass(frozen=True)
class Verification:
    """The differences from the signed folder, one line each, and the key; `known` keys are the user's own or pinned."""

    differences: tuple[str, ...]
    key_id: str
    known: bool


def default_key() -> Path:
    """The path of the user's own signing key, in the XDG data folder."""
    return find_user_folder("DATA") / "haproof" / "signing-key.pem"


def pinned_keys() -> Path:
    """The folder for the public keys of others that this user trusts, as `NAME.pem`."""
    return default_key().parent / "trusted"


def known_keys() -> list[Path]:
    """The user's own signing key, if it exists, and the pinned keys."""
    return [*([default_key()] if default_key().exists() else []), *sorted(pinned_keys().glob("*.pem"))]


def ensure_own_key() -> Path:
    """The user's own signing key; created, readable by its owner only, if it is missing. Raises NotSigned."""
    file = default_key()
    try:
        if not file.exists():
            file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            pem = Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
            with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as opened:
                opened.write(pem)
    except OSError as error:
        raise NotSigned(f"cannot create {file}: {error}") from error
    return file


def load_signer(file: Path) -> CryptoSigner:
    """The signer for the private key in `file`; raises NotSigned."""
    try:
        return CryptoSigner(load_pem_private_key(file.read_bytes(), None))
    except (OSError, ValueError, TypeError, UnsupportedAlgorithm) as error:
        message = f"{file} cannot be used ({error}); expected a private key in PEM, without a passphrase"
        raise NotSigned(message) from error


def load_public_key(file: Path) -> SSlibKey:
    """The public key in `file`, or the public half of the private one; raises NotSigned."""
    try:
        content = file.read_bytes()
        if b"PRIVATE KEY" in content:
            return load_signer(file).public_key
        return SSlibKey.from_crypto(load_pem_public_key(content))
    except (OSError, ValueError, UnsupportedAlgorithm) as error:
        raise NotSigned(f"{file} is no public key in PEM: {error}") from error


def compute_digests(folder: Path) -> dict[str, str]:
    """SHA-256 of every file below `folder` by relative path, without the attestation itself."""
    files = [file for file in sorted(folder.rglob("*")) if file.is_file() and not file.is_symlink()]
    names = {file.relative_to(folder).as_posix(): file for file in files}
    return {name: digest(file) for name, file in names.items() if name != FILE}


def build_statement(record: Record, digests: Mapping[str, str]) -> Statement:
    """The signed statement: the environment file, haproof's commit, the target's versions, and every file's digest."""
    subjects = [
        ResourceDescriptor(name=f"environment/{record.environment}", digest={"sha256": record.sha256}).pb,
        *(ResourceDescriptor(name=name, digest={"sha256": digest}).pb for name, digest in digests.items()),
    ]
    commit = {"gitCommit": record.software.commit} if record.software.commit else {}
    predicate = {
        "result": RESULTS[record.outcome],
        "configuration": [
            {"name": "haproof", "digest": commit, "annotations": {"changed": record.software.changed}},
            {"name": "components", "annotations": dict(record.versions)},
        ],
        "passedTests": _list_scenarios(record, Verdict.PROVEN),
        "warnedTests": _list_scenarios(record, Verdict.NOT_TESTED),
        "failedTests": _list_scenarios(record, Verdict.REFUTED, Verdict.INCONCLUSIVE),
        "outcome": str(record.outcome),
    }
    return Statement(subjects, PREDICATE_TYPE, predicate)


def _list_scenarios(record: Record, *verdicts: Verdict) -> list[str]:
    return [one.name for one in record.scenarios if one.verdict in verdicts]


def sign(folder: Path, key: Path) -> None:
    """Write the attestation of `folder`, and the public key to verify it; raises NotSigned and OSError."""
    signer = load_signer(key)
    private = load_pem_private_key(signer.private_bytes, None)
    (folder / PUBLIC_KEY).write_bytes(
        private.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )
    statement = build_statement(Record.read(folder), compute_digests(folder))
    statement.validate()
    payload = json.dumps(MessageToDict(statement.pb), sort_keys=True).encode()
    envelope = Envelope(payload, PAYLOAD_TYPE, {})
    envelope.sign(signer)
    (folder / FILE).write_text(json.dumps(envelope.to_dict(), indent=2) + "\n")


def verify(folder: Path, trusted: Iterable[Path]) -> Verification:
    """Check the signature, and every file against its signed digest; works offline. Raises NotSigned.

    If no trusted key fits, the key in the folder is used. It proves that no file has changed, but not who signed.
    """
    envelope = _envelope(folder)
    keys = [load_public_key(file) for file in trusted]
    known = [key for key in keys if key.keyid in envelope.signatures]
    key = known[0] if known else load_public_key(folder / PUBLIC_KEY)
    try:
        envelope.verify([key], 1)
    except VerificationError:
        complaint = f"{FILE}: its signature is not that of {key.keyid[:16]}"
        return Verification((complaint,), key.keyid, bool(known))
    statement = _statement(envelope)
    signed = {subject.name: dict(subject.digest).get("sha256", "") for subject in statement.subject}
    return Verification(tuple(_differences(folder, signed)), key.keyid, bool(known))


def _envelope(folder: Path) -> Envelope:
    try:
        envelope = Envelope.from_dict(json.loads((folder / FILE).read_bytes()))
        envelope.pae()  # fails if the signed data cannot be rebuilt
        return envelope
    except OSError as error:
        raise NotSigned(f"{folder} holds no attestation: {error.strerror or error}") from error
    except Exception as error:
        raise NotSigned(f"{folder / FILE} is no DSSE envelope: {type(error).__name__}: {error}") from error


def _statement(envelope: Envelope) -> StatementMessage:
    try:
        statement = Parse(envelope.payload, StatementMessage())
    except (ParseError, UnicodeDecodeError) as error:
        raise NotSigned(f"what is signed is no in-toto statement: {error}") from error
    if envelope.payload_type != PAYLOAD_TYPE or statement.predicate_type != PREDICATE_TYPE:
        raise NotSigned(f"what is signed is a {statement.predicate_type or envelope.payload_type}, not a test result")
    return statement


def _differences(folder: Path, signed: Mapping[str, str]) -> list[str]:
    """A line for each file that was changed, is missing or was not signed, and for each link or socket."""
    digests = compute_digests(folder)
    others = [each for each in sorted(folder.rglob("*")) if each.is_symlink() or not (each.is_file() or each.is_dir())]
    signed_digests = {name: digest for name, digest in signed.items() if not name.startswith("environment/")}
    differences = [f"{name}: missing" for name in sorted(signed_digests.keys() - digests.keys())]
    differences += [f"{name}: not signed" for name in sorted(digests.keys() - signed_digests.keys())]
    differences += [f"{each.relative_to(folder).as_posix()}: not a file, and not signed" for each in others]
    differences += [
        f"{name}: changed"
        for name in sorted(signed_digests.keys() & digests.keys())
        if signed_digests[name] != digests[name]
    ]
    return differences
