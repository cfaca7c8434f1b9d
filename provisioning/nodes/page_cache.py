"""Installs the page cache on tunnel machines, and closes the port behind it on workers."""

from collections.abc import Sequence
from ipaddress import IPv4Network, collapse_addresses
from pathlib import Path

from pyinfra import host
from pyinfra.operations import files, server, systemd

from clients.systemd import started_before
from environments.roles import Role
from provisioning.edge import connector
from provisioning.nodes import facts
from provisioning.nodes.common import (
    install_packages,
    load_rules,
    reload_after,
    run_after,
    write_file,
    write_unit_file,
)
from provisioning.nodes.job import Job, NodeJob, PageCacheJob
from provisioning.nodes.texts import render, render_vcl
from provisioning.page_cache import crawler, layout, resets

FIRST_FILL_S = 15  # the longest time for which a cache that has started keeps its connector waiting


def prepare(job: Job, node: NodeJob) -> None:
    """Plan the operations if the target has a page cache; called with pyinfra's host in context."""
    if (cache := job.page_cache) is None:
        return
    if node.role is Role.WORKER:
        restrict_port(layout.NODE_PORT, cache.addresses[node.name], cache.caches)
    elif node.role is Role.TUNNEL:
        own = cache.addresses[node.name]
        restrict_port(80, (*own, cache.vip), cache.clients, is_only_cache=set(cache.caches) <= set(own))
        install_crawler(cache, install_cache(cache, node))
        install_resets(cache, own)
        # Only now that Varnish runs: systemd would stop the connector at once.
        if job.tunnel:
            text = f"[Unit]\nBindsTo={layout.UNIT}.service\nAfter={layout.UNIT}.service\n"
            write_unit_file("stop the connector with the cache", layout.CONNECTOR_DROP_IN, text, unit=connector.UNIT)
        text = f"[Unit]\nConditionPathExists={layout.HAS_ADDRESS}\n"
        write_unit_file("let keepalived wait for the address", layout.KEEPALIVED_DROP_IN, text, unit="keepalived")


def restrict_port(port: int, addresses: Sequence[str], clients: Sequence[str], *, is_only_cache: bool = False) -> None:
    """Let only `clients` connect to a port of the machine's `addresses`; everybody if there are none."""
    text = render("haproof-page-cache.service.j2", rules=layout.RULES)
    write_unit_file("write the unit of the cache's firewall", layout.RULES_UNIT_FILE, text, unit=layout.RULES_UNIT)
    networks = list(collapse_addresses(map(IPv4Network, clients)))  # nftables refuses networks that overlap
    text = render("page-cache.nft.j2", port=port, addresses=addresses, clients=networks, is_only_cache=is_only_cache)
    load_rules("the cache's firewall", layout.RULES_UNIT, layout.RULES, text)


def install_cache(cache: PageCacheJob, node: NodeJob) -> object:
    """Install Varnish, and return the operation that writes its rules.

    Its files come first: the package starts it, and by default it listens on another port.
    """
    write_file("write the crawler", layout.CRAWLER, Path(crawler.__file__).read_text("utf-8"))  # a start runs it
    vcl = write_file("write the rules of the page cache", layout.CONFIG, render_vcl(cache, node.name))
    write_file(
        "write the script that reloads them", layout.RELOAD, render("reload-page-cache.j2", config=layout.CONFIG)
    )
    text = render(f"{layout.MOUNT_UNIT}.j2")
    write_unit_file(
        "write the unit of the cache's working folder", layout.MOUNT_UNIT_FILE, text, unit=layout.MOUNT_UNIT
    )
    text = render(
        "varnish.service.j2",
        config=layout.CONFIG,
        listener=layout.TUNNEL_LISTENER,
        memory_mib=cache.memory_mib,
        connector=connector.UNIT,
        crawler=layout.CRAWLER_UNIT,
        rules=layout.RULES_UNIT,
        reload=layout.RELOAD,
        mount=layout.MOUNT_UNIT,
        emptied=layout.EMPTIED,
        public_site=name_public_site(cache),
        first_fill_s=FIRST_FILL_S,
        script=layout.CRAWLER,
        budget_bytes=compute_crawl_bytes(cache),
    )
    unit = write_unit_file("write the unit of the page cache", layout.UNIT_FILE, text, unit=layout.UNIT)
    # It would write a line for each request, until the disk is full.
    files.link(name="switch off the cache's access log", path=layout.LOG_UNIT_FILE, target="/dev/null")
    install_packages("install the page cache", ["varnish", "varnish-modules", "python3"])
    systemd.service(name="start the page cache", service=layout.UNIT, running=True, enabled=True)
    outdated = host.get_fact(facts.StartedBefore, unit=layout.UNIT, path=layout.UNIT_FILE)
    # Not after the installation, which has started it with this unit: the connector would restart too.
    restart = f'test -z "$({started_before(layout.UNIT, layout.UNIT_FILE)})" || systemctl restart {layout.UNIT}'
    server.shell(name="restart the page cache", commands=[restart], **run_after(unit, interrupted=outdated))
    reload_after(vcl, "reload the rules of the page cache", layout.UNIT, layout.CONFIG)
    return vcl


def name_public_site(cache: PageCacheJob) -> str:
    """The public host as an argument of the crawler; empty if there is none."""
    return cache.public_host and f"{cache.public_host}={layout.TUNNEL_LISTENER}"


def compute_crawl_bytes(cache: PageCacheJob) -> int:
    """What the crawler fetches of each host: together, half of the cache's memory."""
    return cache.memory_mib * 2**20 // 2 // (2 if cache.public_host else 1)


def install_crawler(cache: PageCacheJob, rules: object) -> None:
    """Install the crawler's unit and its timer. It runs after `rules` were written, whose keys may find no copies."""
    sites = [site for site in (f"{cache.vip}=127.0.0.1:80", name_public_site(cache)) if site]
    budget_bytes = compute_crawl_bytes(cache)
    text = render(
        "haproof-crawler.service.j2",
        script=layout.CRAWLER,
        sites=sites,
        budget_bytes=budget_bytes,
        emptied=layout.EMPTIED,
    )
    write_unit_file("write the crawler's unit", layout.CRAWLER_UNIT_FILE, text, unit=layout.CRAWLER_UNIT)
    timer = f"{layout.CRAWLER_UNIT}.timer"
    write_unit_file("write the crawler's timer", layout.CRAWLER_TIMER_FILE, render(f"{timer}.j2"), unit=timer)
    systemd.service(name="start the crawler's timer", service=timer, running=True)
    start = f"systemctl start --no-block {layout.CRAWLER_UNIT}"
    server.shell(name="fill the page cache", commands=[start], **run_after(rules, interrupted=False))


def install_resets(cache: PageCacheJob, own: Sequence[str]) -> None:
    """Install the service that ends requests at lost machines; `own` are the addresses of this one."""
    unit = layout.RESETS_UNIT
    script = write_file(f"write the script of {unit}", layout.RESETS, Path(resets.__file__).read_text("utf-8"))
    values = {"vip": cache.vip, "node_port": layout.NODE_PORT, "workers": cache.workers}
    peers = [address for address in cache.caches if address not in own]
    text = render(f"{unit}.service.j2", script=layout.RESETS, peers=peers, **values)
    written = write_unit_file(f"write unit {unit}", layout.RESETS_UNIT_FILE, text, unit=unit)
    systemd.service(name=f"start {unit}", service=unit, running=True, enabled=True)
    for change, path in ((script, layout.RESETS), (written, layout.RESETS_UNIT_FILE)):
        outdated = host.get_fact(facts.StartedBefore, unit=unit, path=path)
        server.shell(
            name=f"restart {unit}", commands=[f"systemctl restart {unit}"], **run_after(change, interrupted=outdated)
        )
