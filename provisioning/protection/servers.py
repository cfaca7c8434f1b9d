"""Finds access rules in the configuration of other web servers, which the replicas' Apache does not read."""

import re
from collections.abc import Iterator
from xml.etree import ElementTree

IIS = "web.config"
# Of nginx, Caddy, lighttpd, and Apache's virtual hosts.
SERVER_FILE = re.compile(r"(?i).*\.(?:conf|nginx|vhost)|\.?nginx(?:[._-][\w.-]*)?|caddyfile")
SERVER_RULE = re.compile(
    r"""(?im)(?:^|[;{])[ \t]*(?:deny\s
    |internal\s*;?[ \t]*(?:$|[;}])|auth_(?:basic|request|jwt)\s|secure_link|basic_?auth\s
    |forward_auth\s|valid_referers\s|ssl_verify_client\s|(?:return|respond|error)\s[^;\n]*\b[45]\d\d\b|abort\b
    |require\s(?!all\sgranted)|url\.access-deny|auth\.require|rewriterule\s.*\[[^]]*\b[fg]\b
    |(?:rewrite|rewriterule|redir|redirect\w*)\s[^;\n]*(?:wp-content|uploads)(?!/cache)
    |location\s[^{]*(?:wp-content|uploads)[^{]*\{[^}]*\b(?:return|rewrite|try_files\s+(?!\$uri)))""",
    re.VERBOSE,
)
# Sections of IIS that protect nothing, and those that only contain others.
HARMLESS_SECTIONS = {"defaultDocument", "directoryBrowse", "staticContent", "httpProtocol", "httpErrors", "caching"}
HARMLESS_SECTIONS |= {
    "httpCompression",
    "urlCompression",
    "requestLimits",
    "customErrors",
    "httpRuntime",
    "compilation",
}
HARMLESS_SECTIONS |= {"outboundRules", "appSettings", "clear", "remove"}
CONTAINERS = {"configuration", "location", "system.webServer", "system.web", "security", "requestFiltering"}
CONTAINERS |= {"rewrite", "rules"}


def list_server_rules(text: str) -> Iterator[str]:
    """The lines of a server's configuration that may refuse a visitor."""
    text = re.sub(r"(?m)(?:^|(?<=\s))#.*", "", text)
    for number in dict.fromkeys(text.count("\n", 0, match.start()) for match in SERVER_RULE.finditer(text)):
        yield f"line {number + 1}: {text.split(chr(10))[number].strip()}"


def list_iis_rules(content: bytes) -> Iterator[str]:
    """The elements of a `web.config` that are not known to be harmless."""
    try:
        yield from _list_elements(ElementTree.fromstring(content.strip() or b"<configuration/>"))
    except (ElementTree.ParseError, ValueError, LookupError) as error:
        yield f"it cannot be read as XML ({error})"


def _list_elements(element: ElementTree.Element) -> Iterator[str]:
    tag = element.tag.rpartition("}")[2]
    if tag in CONTAINERS and "configSource" not in element.attrib:
        for child in element:
            yield from _list_elements(child)
    elif tag == "handlers" and "accessPolicy" not in element.attrib and element.find("clear") is None:
        yield from ("<handlers>" for one in element.iter("add") if one.get("path") != "*.php")
    elif tag not in HARMLESS_SECTIONS and not (tag == "rule" and _is_harmless_rule(element)):
        yield f'<{tag} name="{element.get("name")}">' if element.get("name") else f"<{tag}>"


def _is_harmless_rule(rule: ElementTree.Element) -> bool:
    """WordPress's rule for paths without a file, or a redirect of all paths to HTTPS."""
    conditions, action = rule.findall("conditions/add"), rule.find("action")
    if action is None or (rule.find("conditions[@logicalGrouping='MatchAny']") is not None):
        return False
    if any((one.get("matchType"), one.get("negate")) == ("IsFile", "true") for one in conditions):
        return True
    keeps_path = re.fullmatch(r"https://[^/]*?/?\{(?:R:[01]|REQUEST_URI)\}", action.get("url", ""))
    return bool(keeps_path) and [one.get("input") for one in conditions] == ["{HTTPS}"]
