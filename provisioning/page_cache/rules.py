"""The values in the templates of the page cache's rules."""

from ipaddress import IPv4Network, collapse_addresses

from common.page_cache import BYPASS_COOKIE_NAME, EXTRA_WAIT_HEADER, GRACE_S, LIFETIME_S, OUTAGE_GRACE_S, REPLICA_HEADER
from provisioning.nodes.job import PageCacheJob
from provisioning.page_cache import crawler, layout, names

FAST_PAGE_S = 1  # for a page that usually takes longer, visitors wait longer before they get an old copy


def create_values(job: PageCacheJob, machine: str) -> dict[str, object]:
    """The values for the cache on a machine."""
    numbers = {name: number for number, name in enumerate(job.addresses, 1)}  # the caches come first
    return {
        "name": machine,
        "public_name": f"cache-{numbers.get(machine, 1)}",
        "listener": layout.TUNNEL_LISTENER.split(":"),
        "replicas": [(address, layout.NODE_PORT) for address in job.workers],
        "worker_names": {address: name for name, addresses in job.addresses.items() for address in addresses},
        "clients": list(collapse_addresses(map(IPv4Network, job.clients))),
        "probe_path": job.probe_path,
        "check_path": layout.CHECK_PATH,
        "edition_path": layout.EDITION_PATH,
        "url_header": layout.URL_HEADER,
        "crawl_header": crawler.CRAWL_HEADER,
        "reason_header": crawler.REASON_HEADER,
        "replica_header": REPLICA_HEADER,
        "extra_wait_header": EXTRA_WAIT_HEADER,
        "stored_bytes_max": crawler.STORED_BYTES_MAX,
        "lifetime_s": LIFETIME_S,
        "grace_s": GRACE_S,
        "outage_grace_s": OUTAGE_GRACE_S,
        "fast_page_s": FAST_PAGE_S,
        "bypass_cookie": BYPASS_COOKIE_NAME,
        "ignored_cookies": names.match_names(*names.IGNORED_COOKIES, *job.ignored_cookies),
        "private_cookies": names.match_names(*names.PRIVATE_COOKIES, *job.private_cookies),
        "private_headers": names.PRIVATE_HEADERS,
        "keyed_headers": names.KEYED_HEADERS,
        "neutral_address": crawler.OUTSIDE_ADDRESS,
        "desktop": crawler.DESKTOP,
        "phone": crawler.PHONE,
        "accept_page": crawler.ACCEPT_PAGE,
        "accept_image": crawler.ACCEPT_IMAGE,
        "private_paths": names.match_paths(job.private_paths),
        "page_keys": names.match_names(*names.PUBLIC_KEYS, *names.VERSION_KEYS, *job.page_query_keys),
        "ignored_keys": names.match_names(*names.IGNORED_KEYS, *job.ignored_query_keys),
        "action_keys": names.match_names(*names.ACTION_KEYS),
        "private_keys": names.match_names(*job.private_query_keys),
    }
