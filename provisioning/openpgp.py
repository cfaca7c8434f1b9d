"""Reads the expiry date of an OpenPGP public key and the date of a signature (RFC 9580), without GnuPG.

This module verifies no signature: apt verifies signatures on the machines.
"""

import base64
import re
import textwrap
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from pysequoia.packet import Packet, PacketPile, SignatureType, Tag

BEGIN_KEY, END_KEY = "-----BEGIN PGP PUBLIC KEY BLOCK-----", "-----END PGP PUBLIC KEY BLOCK-----"
BLOCK = re.compile(rf"{BEGIN_KEY}(.*?)-----END", re.DOTALL)
SINGLE_BLOCK = re.compile(rf"{BEGIN_KEY}\n(?:\w+: .*\n)*\n([A-Za-z0-9+/\n]+=*)\n(?:=.{{4}}\n)?{END_KEY}\s*")
SIGNATURE_BLOCK = re.compile(r"^-----BEGIN PGP SIGNATURE-----(.*?)-----END", re.DOTALL | re.MULTILINE)
BASE64_LINE = re.compile(r"^[A-Za-z0-9+/]+=*(?=\s*$)", re.MULTILINE)
KEYS = (Tag.PublicKey, Tag.PublicSubkey)
KEY_PACKETS = (*KEYS, Tag.UserID, Tag.UserAttribute, Tag.Signature, Tag.Trust)
SELF_SIGNATURES = frozenset({0x10, 0x11, 0x12, 0x13, 0x18, 0x1F})  # the second byte of a signature
VERSION = 4  # the first byte of keys and signatures; the only version that apt in Debian 12 accepts
# Debian 13's apt refuses these hashes since 2026-02-01, and v3 signatures (/usr/share/apt/default-sequoia.config).
WEAK_HASHES = {1: "MD5", 2: "SHA-1", 3: "RIPEMD-160", 11: "SHA-224"}  # by the fourth byte of a signature
EPOCH, NEVER = datetime.fromtimestamp(0, UTC), datetime.max.replace(tzinfo=UTC)


@dataclass
class KeyPart:
    """A primary key or a subkey, as its newest self-signature describes it.

    `bindings` has the time and the hash algorithm of each self-signature.
    """

    packet: Packet
    primary: "KeyPart | None"
    self_signed_at: datetime = EPOCH
    lifetime: timedelta | None = None
    signs: bool = True
    bindings: list[tuple[datetime, int]] = field(default_factory=list)

    @property
    def expires(self) -> datetime:
        """A subkey also expires with its primary key."""
        end = self.packet.key_created + self.lifetime if self.packet.key_created and self.lifetime else NEVER
        return min(end, self.primary.expires) if self.primary else end


def armor_key(key: bytes) -> str:
    """An OpenPGP key as armored text, from binary or armored form.

    Machines have this text, which lacks the optional checksum that Sequoia's `armor` would add.
    """
    if key.lstrip().startswith(BEGIN_KEY.encode()):
        return key.decode()
    return "\n".join([BEGIN_KEY, "", *textwrap.wrap(base64.b64encode(key).decode(), 64), END_KEY, ""])


def identify_key(armored: str) -> list[bytes] | str:
    """The primary keys of a text, which stay the same when their expiry date is extended.

    The result is the text itself if the text has anything besides one block of public keys.
    """
    packets = _read_packets(BLOCK, armored) if SINGLE_BLOCK.fullmatch(armored) else []
    primary_keys = [packet.body for packet in packets if packet.tag == Tag.PublicKey]
    return primary_keys if primary_keys and all(packet.tag in KEY_PACKETS for packet in packets) else armored


def read_expiry(armored: str) -> datetime | None:
    """When the text's last signing key expires; None if a signing key never expires, or the text cannot be parsed."""
    expires = max((part.expires for part in _list_parts(armored) if part.signs), default=NEVER)
    return None if expires == NEVER else expires


def read_signing_time(release_text: str) -> datetime | None:
    """When a text such as apt's `InRelease` was first signed; None if the text has no signature that can be parsed."""
    signatures = [one for one in _read_packets(SIGNATURE_BLOCK, release_text) if one.signature_version == VERSION]
    return min(filter(None, (signature.signature_created for signature in signatures)), default=None)


def list_unknown_signers(release_text: str, key: str) -> list[str]:
    """The key ids of a text's signers, if `key` contains no signer; empty also if the input cannot be parsed."""
    keys, signatures = [part.packet for part in _list_parts(key)], _read_packets(SIGNATURE_BLOCK, release_text)
    if not keys or any(packet.body[0] != VERSION for packet in (*keys, *signatures)):
        return []
    signers = {*map(_read_issuer, signatures)}
    return [] if signers & {"", *(packet.key_id for packet in keys)} else sorted(map(str.upper, signers))


def explain_sqv_refusal(release_text: str, key: str) -> str:
    """Why sqv, the verifier of Debian 13's apt, refuses all signatures of a text by `key`, apart from the key's expiry.

    Empty if sqv accepts at least one signature, or if the input cannot be parsed.
    """
    parts, reasons = {part.packet.key_id: part for part in _list_parts(key)}, []
    for signature in _read_packets(SIGNATURE_BLOCK, release_text):
        if signature.signature_version == VERSION - 1:
            reasons.append("its signature has the outdated version 3; only its publisher can sign it again")
        elif signer := parts.get(_read_issuer(signature)):
            reasons.append(_explain_signature(signer, signature.signature_created or NEVER, signature.body[3]))
    return reasons[0] if reasons and all(reasons) else ""


def _explain_signature(signer: KeyPart, signed_at: datetime, algorithm: int) -> str:
    """Unlike GnuPG, sqv needs a self-signature that is not newer than the signature itself."""
    if algorithm in WEAK_HASHES:
        return f"its signature uses {WEAK_HASHES[algorithm]}; only its publisher can sign it again"
    for part in (part for part in (signer, signer.primary) if part and part.bindings):
        times = [made for made, used in part.bindings if used not in WEAK_HASHES]
        if not times:
            return f"its key is certified with {WEAK_HASHES[part.bindings[0][1]]}; ask its publisher for a newer copy"
        if min(times) > signed_at:
            return (
                f"it was signed on {signed_at:%Y-%m-%d}, before this copy of its key was renewed on "
                f"{min(times):%Y-%m-%d}; use the former copy, even if that has expired"
            )
    return ""


def _read_packets(blocks: re.Pattern[str], armored: str) -> list[Packet]:
    """The packets of all blocks, or none if one is damaged. Sequoia itself reads only the first block of a text."""
    try:
        data = b"".join(base64.b64decode("".join(BASE64_LINE.findall(block))) for block in blocks.findall(armored))
        packets = list(PacketPile.from_bytes(data))
        # Sequoia raises some errors only when a field is read.
        fields = [(packet.tag, packet.body[0], packet.key_id, _read_issuer(packet)) for packet in packets]
    except (ValueError, IndexError, RuntimeError):
        return []
    return [] if any(tag == Tag.Reserved for tag, *_ in fields) else packets  # bytes that are no packet


def _read_issuer(signature: Packet) -> str:
    return signature.issuer_key_id or (signature.issuer_fingerprint or "")[-16:]


def _list_parts(armored: str) -> list[KeyPart]:
    parts: list[KeyPart] = []
    primary = None
    for packet in _read_packets(BLOCK, armored):
        if packet.tag == Tag.PublicKey:
            parts.append(primary := KeyPart(packet, None))
        elif packet.tag == Tag.PublicSubkey:
            parts.append(KeyPart(packet, primary))
        elif primary and packet.signature_version == VERSION and packet.body[1] in SELF_SIGNATURES:
            if _read_issuer(packet) != primary.packet.key_id:
                continue
            part, time, lifetime = parts[-1], packet.signature_created or EPOCH, packet.key_validity_period
            part.bindings.append((time, packet.body[3]))
            # A signature directly on the key often only names who may revoke the key.
            if time >= part.self_signed_at and (
                packet.signature_type != SignatureType.DirectKey or lifetime is not None
            ):
                part.self_signed_at, part.lifetime = time, lifetime
                part.signs = packet.key_flags is None or packet.key_flags.signing
    return parts
