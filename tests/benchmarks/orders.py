"""The time of an order in a small and in a large shop: `python -m tests.benchmarks.orders WOOCOMMERCE_FOLDER`.

One SQL node on loopback has all shops, in NDB and in InnoDB. Their orders alternate. None waits for the disks.
"""

import json
import re
import statistics
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import psutil

from environments.load import find_environment, load_environment
from tests.support.current_wordpress import build_current_image
from tests.support.live_ndb import LiveNdb, live_ndb
from tests.support.live_plugins import SCRIPTS, PluginSite
from tests.support.shop import Customer, Product

ORDERS, ROUNDS, WARM_UP_ROUNDS, PROFILE_ROUNDS, STATEMENTS_SHOWN = 20_000, 40, 8, 10, 6
SHOPS = {"NDB, empty": ("ndbcluster", 0), "NDB, full": ("ndbcluster", ORDERS), "InnoDB, full": ("InnoDB", ORDERS)}
ROOM = {"MaxNoOfTables": "1024", "MaxNoOfOrderedIndexes": "1024", "MaxNoOfAttributes": "8000"}  # for two shops
USED_MIB = "SELECT MAX(used) DIV 1048576 FROM ndbinfo.memoryusage WHERE memory_type = 'Data memory'"


def place_order(site: PluginSite, product: Product, *, is_profiled: bool = False) -> tuple[float, float]:
    """Returns the seconds from the product to the confirmation, and those of the last request."""
    customer, started_s = Customer(site, product), time.monotonic()
    customer.fill_cart()
    submitted_s = time.monotonic()
    customer.order({"profile": 1} if is_profiled else {})
    return time.monotonic() - started_s, time.monotonic() - submitted_s


def open_shop(cluster: LiveNdb, stack: ExitStack, name: str, plugin: Path) -> tuple[PluginSite, Product]:
    engine, orders = SHOPS[name]
    cluster.query(f"SET GLOBAL default_storage_engine = {engine}")
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    site = PluginSite.install(cluster, folder, re.sub(r"\W+", "_", name), build_current_image())
    site.add_plugins([plugin], [SCRIPTS / "profile.php"])
    stack.enter_context(site.serving())
    site.open_first_pages()
    product = Product.create(site, stock=10_000)
    for _ in range(WARM_UP_ROUNDS):
        place_order(site, product)
    while site.run("run-jobs") > WARM_UP_ROUNDS:
        pass
    assert set(site.list_engines().values()) == {engine}
    if orders:
        [[before_mib]] = cluster.query(USED_MIB)
        assert site.run("copy-orders", orders) == orders
        [[after_mib]] = cluster.query(USED_MIB)
        if used_mib := int(after_mib) - int(before_mib):
            sys.stdout.write(f"{name}: {orders} orders take {used_mib} MiB of NDB's data memory\n")
    return site, product


def print_profile(site: PluginSite, product: Product) -> None:
    """The statements of the last request that take most time."""
    for _ in range(PROFILE_ROUNDS):
        place_order(site, product, is_profiled=True)
    times_ms, counts = Counter(), Counter()
    for line in (site.root / "statements").read_text().splitlines():
        for sql, seconds in json.loads(line):
            shape = " ".join(re.sub(r"'(?:[^'\\]|\\.)*'|\b\d+\b", "?", sql).split())
            times_ms[shape] += 1000 * seconds / PROFILE_ROUNDS
            counts[shape] += 1 / PROFILE_ROUNDS
    sys.stdout.write(f"  {times_ms.total():6.1f} ms in {counts.total():.0f} statements\n")
    for shape, time_ms in times_ms.most_common(STATEMENTS_SHOWN):
        sys.stdout.write(f"  {time_ms:6.1f} ms {counts[shape]:4.0f} x {shape[:160]}\n")


def main() -> None:
    environment = load_environment(find_environment("lab"))
    ndb = environment.ndb.model_copy(update={"data_memory_mib": 1024, "parameters": environment.ndb.parameters | ROOM})
    with live_ndb(environment.model_copy(update={"ndb": ndb})) as cluster, ExitStack() as stack:
        shops = {name: open_shop(cluster, stack, name, Path(sys.argv[1])) for name in SHOPS}
        psutil.cpu_percent()
        rounds = [[place_order(*shop) for shop in shops.values()] for _ in range(ROUNDS)]
        sys.stdout.write(f"Medians of {ROUNDS} orders; the cores were {psutil.cpu_percent():.0f} % busy\n")
        for (name, shop), times_s in zip(shops.items(), zip(*rounds, strict=True), strict=True):
            whole_s, last_s = map(statistics.median, zip(*times_s, strict=True))
            sys.stdout.write(f"{name}: {whole_s:.3f} s for an order, {last_s:.3f} s of it for the last request\n")
            print_profile(*shop)


if __name__ == "__main__":
    main()
