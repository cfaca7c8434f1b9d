"""External data representation (RFC 4506), the encoding of RPC calls and replies."""

import struct


def encode_opaque(data: bytes) -> bytes:
    """Bytes with their length."""
    return len(data).to_bytes(4, "big") + data + b"\0" * (-len(data) % 4)


class Writer:
    """Encodes a call."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []

    def uint(self, *values: int) -> "Writer":
        """Unsigned 32-bit numbers."""
        self._parts.append(struct.pack(f">{len(values)}I", *values))
        return self

    def hyper(self, value: int) -> "Writer":
        """An unsigned 64-bit number."""
        self._parts.append(struct.pack(">Q", value))
        return self

    def fixed(self, data: bytes) -> "Writer":
        """Bytes of a length that both sides know, a multiple of four."""
        self._parts.append(data)
        return self

    def opaque(self, data: bytes) -> "Writer":
        """Bytes with their length."""
        self._parts.append(encode_opaque(data))
        return self

    def bytes(self) -> bytes:
        """The encoded call."""
        return b"".join(self._parts)


class Reader:
    """Decodes a reply; raises ValueError when it is too short."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    def _take(self, size: int) -> bytes:
        end = self._offset + size
        if end > len(self._data):
            raise ValueError("the reply ends too early")
        taken = self._data[self._offset : end]
        self._offset = end
        return taken

    def uint(self) -> int:
        """An unsigned 32-bit number."""
        return int.from_bytes(self._take(4), "big")

    def uints(self, count: int) -> tuple[int, ...]:
        """Several of them."""
        return struct.unpack(f">{count}I", self._take(4 * count))

    def hyper(self) -> int:
        """An unsigned 64-bit number."""
        return int.from_bytes(self._take(8), "big")

    def fixed(self, size: int) -> bytes:
        """Bytes of a known length, a multiple of four."""
        return self._take(size)

    def opaque(self) -> bytes:
        """Bytes with their length."""
        size = self.uint()
        return self._take(size + -size % 4)[:size]
