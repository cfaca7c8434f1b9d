"""What a module for a replicated storage provides."""

from collections.abc import Iterator, Sequence
from typing import Protocol

from clients.kubeconfig import Item
from existing.cluster.facts import Part, Risk, Takeover, Volume
from existing.cluster.objects import ClusterObjects
from existing.cluster.products import longhorn, piraeus, rook


class StorageProduct(Protocol):
    """A module of this package."""

    def stores(self, volume: Volume) -> bool:
        """Whether the volume is one of this product."""

    def list_parts(self, objects: ClusterObjects, volume: Volume) -> Iterator[Part]:
        """What must run for one of its volumes to work."""

    def list_risks(self, objects: ClusterObjects, volumes: Sequence[Volume]) -> Iterator[Risk]:
        """What is degraded or cannot be read; `volumes` are those of this product that Pods use."""

    def find_takeover(self, objects: ClusterObjects, pod: Item) -> Takeover | None:
        """How it frees the Pod's attached volume from a lost node; None if it does not."""


PRODUCTS: tuple[StorageProduct, ...] = (longhorn, piraeus, rook)


def find_product(volume: Volume) -> StorageProduct | None:
    """None if haproof does not know the volume's driver."""
    return next((product for product in PRODUCTS if product.stores(volume)), None)


def read_takeover(objects: ClusterObjects, pod: Item, volumes: Sequence[Volume]) -> Takeover | None:
    """How the storage frees the Pod's attached volumes from a lost node; None unless it frees all of them."""
    products = [find_product(one) for one in volumes if one.is_attached]
    takeovers = [product.find_takeover(objects, pod) if product else None for product in products]
    return takeovers[0] if takeovers and all(takeovers) else None
