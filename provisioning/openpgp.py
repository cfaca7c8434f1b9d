"""Reads the expiry date of an OpenPGP public key and the date of a signature (RFC 9580), without GnuPG.

This module verifies no signature: apt verifies signatures on the machines.
"""

import base64
import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from math import inf

BLOCK = re.compile(r"-----BEGIN PGP PUBLIC KEY BLOCK-----(.*?)-----END", re.DOTALL)
SIGNATURE_BLOCK = re.compile(r"^-----BEGIN PGP SIGNATURE-----(.*?)-----END", re.DOTALL | re.MULTILINE)
BASE64_LINE = re.compile(r"^[A-Za-z0-9+/]+=*(?=\s*$)", re.MULTILINE)
SIGNATURE, PRIMARY_KEY, SUBKEY = 2, 6, 14  # types of packets
CREATED, LIFETIME, ISSUER, FLAGS, ISSUER_FINGERPRINT = 2, 9, 16, 27, 33  # types of a signature's subpackets
SELF_SIGNATURES = frozenset({0x10, 0x11, 0x12, 0x13, 0x18, 0x1F})
SIGNS_DATA = 0x02
VERSION = 4  # of keys and signatures; the only version that apt in Debian 12 accepts
# Debian 13's apt refuses these hashes since 2026-02-01, and v3 signatures (/usr/share/apt/default-sequoia.config).
WEAK_HASHES = {1: "MD5", 2: "SHA-1", 3: "RIPEMD-160", 11: "SHA-224"}


@dataclass
class KeyPart:
    """A primary key or a subkey, as its newest self-signature describes it. Times are seconds since 1970.

    `bindings` has the time and the hash algorithm of each self-signature.
    """

    created: int
    primary: "KeyPart | None"
    signed: int = 0
    lifetime_s: int = 0
    signs: bool = True
    key_id: bytes = b""
    bindings: list[tuple[int, int]] = field(default_factory=list)

    @property
    def expires(self) -> float:
        """A subkey also expires with its primary key."""
        own = self.created + self.lifetime_s if self.lifetime_s else inf
        return min(own, self.primary.expires) if self.primary else own


def read_expiry(armored: str) -> datetime | None:
    """When the text's last signing key expires; None if a signing key never expires, or the text cannot be parsed."""
    try:
        packets = _decode(BLOCK, armored)
        expires = max((part.expires for part in _list_parts(packets) if part.signs), default=inf)
    except (ValueError, IndexError):
        return None
    return None if expires == inf else datetime.fromtimestamp(expires, UTC)


def read_signing_time(armored: str) -> datetime | None:
    """When a text such as apt's `InRelease` was first signed; None if the text has no signature that can be parsed."""
    try:
        times = [
            int.from_bytes(_read_signature(body)[1][CREATED][:4])
            for kind, body in _split_packets(_decode(SIGNATURE_BLOCK, armored))
            if kind == SIGNATURE and body[0] == VERSION
        ]
    except (ValueError, LookupError):
        return None
    return datetime.fromtimestamp(min(times), UTC) if times else None


def list_unknown_signers(signed: str, key: str) -> list[str]:
    """The key ids of a text's signers, if `key` contains no signer; empty also if the input cannot be parsed."""
    try:
        keys = [body for kind, body in _split_packets(_decode(BLOCK, key)) if kind in (PRIMARY_KEY, SUBKEY)]
        signatures = [body for _, body in _split_packets(_decode(SIGNATURE_BLOCK, signed))]
        if not keys or any(body[0] != VERSION for body in (*keys, *signatures)):
            return []
        signers, known = {_read_signature(body)[0] for body in signatures}, {b"", *map(_compute_key_id, keys)}
    except (ValueError, LookupError, OverflowError):
        return []
    return [] if signers & known else sorted(signer.hex().upper() for signer in signers)


def explain_sqv_refusal(signed: str, key: str) -> str:
    """Why sqv, the verifier of Debian 13's apt, refuses all signatures of a text by `key`, apart from the key's expiry.

    Empty if sqv accepts at least one signature, or if the input cannot be parsed.
    """
    reasons = []
    try:
        parts = {part.key_id: part for part in _list_parts(_decode(BLOCK, key))}
        for _, body in _split_packets(_decode(SIGNATURE_BLOCK, signed)):
            if body[0] == VERSION - 1:
                reasons.append("its signature has the outdated version 3; only its publisher can sign it again")
                continue
            issuer, fields = _read_signature(body)
            if issuer in parts:
                reasons.append(_explain_signature(parts[issuer], int.from_bytes(fields[CREATED][:4]), body[3]))
    except (ValueError, LookupError, OverflowError):
        return ""
    return reasons[0] if reasons and all(reasons) else ""


def _explain_signature(signer: KeyPart, time: int, algorithm: int) -> str:
    """Unlike GnuPG, sqv needs a self-signature that is not newer than the signature itself."""
    if algorithm in WEAK_HASHES:
        return f"its signature uses {WEAK_HASHES[algorithm]}; only its publisher can sign it again"
    for part in (part for part in (signer, signer.primary) if part and part.bindings):
        times = [made for made, used in part.bindings if used not in WEAK_HASHES]
        if not times:
            return f"its key is certified with {WEAK_HASHES[part.bindings[0][1]]}; ask its publisher for a newer copy"
        if min(times) > time:
            signed, renewed = (datetime.fromtimestamp(each, UTC) for each in (time, min(times)))
            return (
                f"it was signed on {signed:%Y-%m-%d}, before this copy of its key was renewed on {renewed:%Y-%m-%d}; "
                "use the former copy, even if that has expired"
            )
    return ""


def _compute_key_id(body: bytes) -> bytes:
    return hashlib.sha1(b"\x99" + len(body).to_bytes(2) + body, usedforsecurity=False).digest()[-8:]


def _read_signature(body: bytes) -> tuple[bytes, dict[int, bytes]]:
    """The issuer's key id, and the hashed subpackets of a signature."""
    end = 6 + int.from_bytes(body[4:6])
    signed = dict(_split_subpackets(body[6:end]))
    fields = dict(_split_subpackets(body[end + 2 : end + 2 + int.from_bytes(body[end : end + 2])])) | signed
    return fields.get(ISSUER) or fields.get(ISSUER_FINGERPRINT, b"")[-8:], signed


def _decode(blocks: re.Pattern[str], armored: str) -> bytes:
    return b"".join(base64.b64decode("".join(BASE64_LINE.findall(block))) for block in blocks.findall(armored))


def _list_parts(packets: bytes) -> list[KeyPart]:
    parts: list[KeyPart] = []
    primary, key_id = None, b""
    for kind, body in _split_packets(packets):
        if kind == PRIMARY_KEY:
            key_id = _compute_key_id(body)
            primary = KeyPart(int.from_bytes(body[1:5]), None, key_id=key_id)
            parts.append(primary)
        elif kind == SUBKEY:
            parts.append(KeyPart(int.from_bytes(body[1:5]), primary, key_id=_compute_key_id(body)))
        elif kind == SIGNATURE and body[0] == VERSION and body[1] in SELF_SIGNATURES:
            issuer, signed = _read_signature(body)
            part, time = parts[-1], int.from_bytes(signed.get(CREATED, b""))
            if issuer == key_id:
                part.bindings.append((time, body[3]))
            # A signature directly on the key often only names who may revoke the key.
            if issuer == key_id and time >= part.signed and (body[1] != 0x1F or LIFETIME in signed):
                part.signed, part.lifetime_s = time, int.from_bytes(signed.get(LIFETIME, b""))
                part.signs = FLAGS not in signed or bool(signed[FLAGS][0] & SIGNS_DATA)
    return parts


def _split_packets(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Type and body of each packet, in the current format or in the legacy format (section 4.2)."""
    start = 0
    while start < len(data):
        header = data[start]
        if header & 0x40:
            kind, (body, length) = header & 0x3F, _read_length(data, start + 1)
        else:
            kind, body = header >> 2 & 0xF, start + 1 + (1 << (header & 3))
            length = int.from_bytes(data[start + 1 : body])
        start = body + length
        if not header & 0x80 or start > len(data):
            raise ValueError("not an OpenPGP packet")
        yield kind, data[body:start]


def _split_subpackets(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Type and body of each subpacket of a signature (section 5.2.3.7)."""
    start = 0
    while start < len(data):
        body, length = _read_length(data, start)
        start = body + length
        yield data[body] & 0x7F, data[body + 1 : start]


def _read_length(data: bytes, start: int) -> tuple[int, int]:
    """The position after a length of one, two or five bytes, and the length's value."""
    first = data[start]
    if first < 192:
        return start + 1, first
    if first < 255:
        return start + 2, ((first - 192) << 8) + data[start + 1] + 192
    return start + 5, int.from_bytes(data[start + 1 : start + 5])
