"""Empty restic repositories that open quickly.

`restic init` chooses a key derivation that takes half a second in each later command. The format is that of restic's
design document (“Keys, Encryption and MAC”).
"""

import hashlib
import json
import os
from base64 import b64encode
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305


def encrypt(key: bytes, content: object) -> bytes:
    """JSON, encrypted with AES-256 in counter mode, and signed with Poly1305-AES."""
    nonce = os.urandom(16)
    encrypted = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(json.dumps(content).encode())
    mask = Cipher(algorithms.AES(key[32:48]), modes.CTR(nonce)).encryptor().update(bytes(16))
    return nonce + encrypted + Poly1305.generate_tag(key[48:] + mask, encrypted)


def encode(value: bytes) -> str:
    return b64encode(value).decode()


def create_repository(folder: Path, password: str) -> None:
    for kind in ("data", "index", "keys", "locks", "snapshots"):
        (folder / kind).mkdir(parents=True)
    master, salt = os.urandom(64), os.urandom(64)
    keys = {"encrypt": encode(master[:32]), "mac": {"k": encode(master[32:48]), "r": encode(master[48:])}}
    data = encrypt(hashlib.scrypt(password.encode(), salt=salt, n=2, r=1, p=1), keys)
    key = json.dumps({"kdf": "scrypt", "N": 2, "r": 1, "p": 1, "salt": encode(salt), "data": encode(data)}).encode()
    (folder / "keys" / hashlib.sha256(key).hexdigest()).write_bytes(key)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": "32794cdd6de7ab"}
    (folder / "config").write_bytes(encrypt(master, config))
