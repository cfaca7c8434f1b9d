"""The cookies, headers and query keys that the page cache knows. In a name, `*` stands for any characters."""

import re
from collections.abc import Iterable
from urllib.parse import quote, unquote

# Only scripts in the browser, Cloudflare or the login form read these. The list saves WordPress work; in an outage,
# readers with other cookies get cached pages too.
IGNORED_COOKIES = (
    *("_ga", "_ga_*", "_gid", "_gat*", "_gac_*", "_gcl_*", "__utm*", "__gads", "__gpi", "__eoi", "_fbp", "_fbc"),
    *("_pk_*", "_hj*", "sbjs_*", "tk_ai", "tk_qs", "_clck", "_clsk", "_uetsid", "_uetvid", "_ttp", "__stripe_*"),
    *("__cf_bm", "_cfuvid", "cf_clearance", "wordpress_test_cookie"),
)
# A login or a cart: the public page would tell its owner that it is lost.
PRIVATE_COOKIES = (
    *("wordpress_logged_in_*", "wordpress_sec_*", "wp-postpass_*", "CF_Authorization"),
    *("woocommerce_items_in_cart", "woocommerce_cart_hash", "wp_woocommerce_session_*", "edd_items_in_cart"),
)
PRIVATE_HEADERS = (
    *("X-WP-Nonce", "X-HTTP-Method-Override", "Cart-Token", "Nonce", "Cf-Access-Jwt-Assertion", "Cf-Access-Token"),
    *("Cf-Access-Authenticated-User-Email", "Cf-Access-Client-Id", "Cf-Access-Client-Secret"),
)
# A page that varies by one of these has a copy for each value. With any other, the visitor gets a page from WordPress.
KEYED_HEADERS = ("Accept", "Accept-Language", "CF-IPCountry", "User-Agent")
PUBLIC_KEYS = ("p", "page_id", "paged", "cat", "tag", "author", "m", "feed")  # each selects a page
VERSION_KEYS = ("ver", "v")
IGNORED_KEYS = (
    *("utm_*", "gclid", "gclsrc", "dclid", "gad_*", "gbraid", "wbraid", "srsltid", "_ga", "_gl", "fbclid", "igshid"),
    *("msclkid", "ttclid", "twclid", "yclid", "li_fat_id", "epik", "mc_cid", "mc_eid", "_hsenc", "_hsmi", "hsa_*"),
    *("mtm_*", "pk_*", "mkt_tok", "_kx"),
)
# These ask for an action or for other content, so the page without them is no substitute, even in an outage.
ACTION_KEYS = (
    *("s", "preview*", "rest_route", "name", "pagename", "page", "cpage", "post_type", "attachment*", "*_name"),
    *("taxonomy", "term", "year", "monthnum", "day", "embed", "sitemap*", "robots", "order*", "unapproved", "lang"),
    *("*action*", "*nonce*", "*token*", "*key", "code", "*subscribe*", "*confirm*", "*download*", "wpdmdl", "edd*"),
    *("add-to-cart", "*_item", "wc-*", "product*", "filter*", "*_price", "customize_*"),
)


def match_names(*names: str) -> str:
    """The regular expression for any of these cookies or query keys."""
    return "|".join(re.escape(name).replace(r"\*", "[^=;&]*") for name in names)


def match_paths(paths: Iterable[str]) -> str:
    """The regular expression for any of these paths as browsers send them, without a last slash."""
    return "|".join(re.escape(quote(unquote(path).rstrip("/"), safe="/:@!$&'()+,;=")) for path in paths)
