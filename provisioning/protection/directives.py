"""What a directive of a `.htaccess` means for the files of an import, and which modules the replicas' Apache has."""

import re
from enum import Enum, auto

from provisioning.protection.syntax import Directive


class Effect(Enum):
    """What an import does with a rule."""

    HARMLESS = auto()  # protects nothing
    OBSOLETE = auto()  # protects nothing, and would break the new site
    SUPPORTS = auto()  # protects nothing by itself, but other rules need it
    OPENS = auto()  # an exception to other rules
    GUARDS = auto()  # may keep visitors from a file, and does so on the replicas too


class Unportable(Exception):
    """A rule may protect a file, and would not do so on the replicas; the message says why."""


UNKNOWN = "haproof does not know this rule"
NEEDS_PASSWORD = "it needs the old server's passwords"
BY_VISITOR = "it depends on the visitor, and caches give one visitor's file to the next"
WHOLE_SITE = "it would apply to the whole new site"

# Debian's defaults, and what WordPress's official image adds.
LOADED = re.compile(
    r"(?:mod_)?(?:core|so|version|access_compat|alias|auth_basic|authn_(?:core|file)|authz_(?:core|host|user)|autoindex"
    r"|deflate|dir|env|expires|filter|mime|negotiation|php|remoteip|reqtimeout|rewrite|setenvif|status)(?:\.c|_module)"
)
HARMLESS = re.compile(
    r"add(?:charset|defaultcharset|encoding|language|outputfilterbytype)|browsermatch(?:nocase)?|cgipassauth"
    r"|default(?:language|type)|directory(?:index|slash)|enable(?:mmap|sendfile)|errordocument|expires\w+|fileetag"
    r"|filter(?:chain|declare|protocol|provider)|index(?:ignore|options|orderdefault)|limitrequestbody|acceptpathinfo"
    r"|php_(?:flag|value)|remove(?:charset|encoding|handler|language|outputfilter|type)|serversignature"
    r"|(?:pass|set|unset)env|setenvif(?:nocase|expr)?|rewritebase|fallbackresource"
)
# Of modules that the replicas lack: there, they are an error.
HARMLESS_ELSEWHERE = re.compile(
    r"(?:request)?header|brotli\w+|cache(?:lookup|enable|disable|keymodify|ignore\w+)|check(?:spelling|caseonly)"
    r"|deflate\w+|fcgi\w+|lsapi_\w+|lsphp_\w+|mod_gzip_\w+|modpagespeed\w*|php_admin_\w+|phpinidir|suphp_\w+"
    r"|xsendfile|sslrequiressl|ssloptions|sec(?:filterengine|filterscanpost|ruleengine|ruleremovebyid)"
)
HANDLERS = ("addhandler", "addtype", "sethandler", "forcetype")
PHP_HANDLER = re.compile(r"php|fcgi|proxy:")
PHP_ENDING = re.compile(r"\.?ph(?:p[\ds]*|tml?|t|ar)")
STATIC_HANDLERS = ("none", "default-handler", "type-map")
ADDRESSES = r"(?: [\d.:/a-f]*[.:][\d.:/a-f]*)+"
ACCESS = {
    Effect.SUPPORTS: r"order deny,allow|satisfy (?:any|all)|rewriteengine on|rewriteoptions .*|authtype none",
    Effect.OPENS: r"require all granted|allow from all|rewriteengine off",
    # The order `allow,deny` refuses all that no Allow names.
    Effect.GUARDS: rf"require all denied|deny from all|order (?:allow,deny|mutual-failure)"
    rf"|(?:deny from|require not ip){ADDRESSES}",
}


def classify(directive: Directive, *, is_root: bool, for_php: bool) -> Effect:
    """For all but sections and rewrite rules; `for_php`: its section is for PHP files. Raises Unportable."""
    name, text = directive.name, f"{directive.name} {directive.arguments}"
    if effect := next((effect for effect, pattern in ACCESS.items() if re.fullmatch(pattern, text)), None):
        return effect
    if name.startswith("auth") or re.match(r"require (?:valid-user|user|group)", text):
        raise Unportable(NEEDS_PASSWORD)
    if name in ("require", "allow", "deny"):
        raise Unportable(BY_VISITOR)
    if name.startswith("redirect"):
        return _classify_redirect(directive, is_root=is_root)
    if name in HANDLERS:
        return _classify_handler(directive, for_php=for_php)
    if name == "options" or re.match(r"(?:set|add)outputfilter deflate(?: |$)", text) or HARMLESS.fullmatch(name):
        return Effect.HARMLESS
    if HARMLESS_ELSEWHERE.fullmatch(name) or re.match(r"(?:set|add)outputfilter brotli|action \S*php", text):
        return Effect.OBSOLETE
    raise Unportable(UNKNOWN)


def is_closing(directive: Directive) -> bool:
    """Whether it refuses every visitor."""
    return f"{directive.name} {directive.arguments}" in ("require all denied", "deny from all")


def refuses_links(directive: Directive) -> bool:
    """Whether it keeps Apache from following symbolic links, in whose place an import copies files."""
    options = directive.arguments.split() if directive.name == "options" else []
    follows = {option.lstrip("+") for option in options} & {"all", "followsymlinks", "symlinksifownermatch"}
    return not follows and any(option == "-followsymlinks" or option[0] not in "+-" for option in options if option)


def _classify_redirect(directive: Directive, *, is_root: bool) -> Effect:
    """A redirect hides the files at its path."""
    words = [word for word in directive.words if not re.fullmatch(r"(?i)\d{3}|permanent|temp|seeother|gone", word)]
    if directive.name not in ("redirect", "redirectmatch", "redirectpermanent", "redirecttemp") or not words:
        raise Unportable(UNKNOWN)
    if is_root and (matches(words[0], "/") if directive.name == "redirectmatch" else words[0] == "/"):
        raise Unportable(WHOLE_SITE)
    return Effect.GUARDS


def matches(pattern: str, path: str) -> bool:
    """Whether one of Apache's patterns, which `!` negates, matches; raises Unportable if Python cannot read it."""
    try:
        return bool(re.search(pattern.removeprefix("!").replace("(?i)", ""), path)) != pattern.startswith("!")
    except re.error:
        raise Unportable(UNKNOWN) from None


def _classify_handler(directive: Directive, *, for_php: bool) -> Effect:
    handler, *endings = directive.arguments.split() or [""]
    if PHP_HANDLER.search(handler):
        if all(map(PHP_ENDING.fullmatch, endings)) if endings else for_php:
            return Effect.OBSOLETE
        raise Unportable("it runs other files as PHP, whose code visitors could download")
    if directive.name.endswith("type") or handler in STATIC_HANDLERS or (handler == "cgi-script" and endings):
        return Effect.HARMLESS
    raise Unportable(UNKNOWN)
