"""What makes real BMCs hard to use. One BMC of the lab has all of it."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from math import inf
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from common.atomic_file import write_bytes

HOST = "pve2"
STATE_DELAY_S = 8.0
BUSY_EVERY = 5  # reads


@dataclass
class Quirks:
    """The state of that BMC. Times are those of the cluster's clock."""

    reads: int = 0
    switched_s: float = -inf
    has_refused: bool = False

    def is_busy(self) -> bool:
        """Whether this read gets a 503."""
        self.reads += 1
        return self.reads % BUSY_EVERY == 0

    def is_late(self, now_s: float) -> bool:
        """Whether it still reports the state before the last reset."""
        return now_s - self.switched_s < STATE_DELAY_S

    def accept(self, now_s: float, *, switches_on: bool) -> bool:
        """Whether it carries out a reset: not the first `On` after a cut, like iLO."""
        self.has_refused = switches_on and not self.has_refused
        if not self.has_refused:
            self.switched_s = now_s
        return not self.has_refused


def ensure_factory_certificate(state: Path) -> tuple[Path, Path]:
    """The files of a certificate and its key; it is self-signed and names only `testhost`, like OpenBMC's."""
    path, key_path = state / "bmc.pem", state / "bmc.key"
    if not path.exists():
        key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=testhost")
        now = datetime.now(UTC)
        builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        builder = builder.not_valid_before(now - timedelta(days=1)).not_valid_after(now + timedelta(days=3650))
        write_bytes(key_path, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), 0o600)
        write_bytes(path, builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM))
    return path, key_path
