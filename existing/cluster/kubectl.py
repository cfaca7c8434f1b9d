"""Writes commands that an owner can paste into a shell. haproof runs none of them."""

import json
import shlex
from collections.abc import Mapping, Sequence

from environments.site import ExistingSite

WIDTH = 73  # without the indentation in a terminal, the sign of a comment, and the backslash


def build_kubectl(site: ExistingSite, *words: str) -> str:
    """A command for the site's own cluster, whatever the shell's current context is."""
    login = [f"--kubeconfig={site.kubeconfig_file}", *([f"--context={site.context}"] if site.context else [])]
    lines = ["kubectl"]
    for word in map(shlex.quote, (*login, *words)):
        if len(lines[-1]) + len(word.partition("\n")[0]) >= WIDTH:
            lines.append(" ")
        lines[-1] += f" {word}"
    return " \\\n".join(lines)


def build_patch(
    site: ExistingSite, name: str, patch: Mapping[str, object], kind: str = "strategic", options: Sequence[str] = ()
) -> str:
    """`kubectl patch` for `NAMESPACE/KIND/NAME`, or for `/KIND/NAME` without a namespace."""
    namespace, _, resource = name.partition("/")
    lines = [""]
    for piece in json.dumps(patch, separators=(",\n", ":\n")).split("\n"):  # a text has no raw line break
        if len(lines[-1]) + len(piece) > WIDTH - 6:
            lines.append("")
        lines[-1] += piece
    flags = [*([f"--namespace={namespace}"] if namespace else []), *([f"--type={kind}"] * (kind != "strategic"))]
    return build_kubectl(site, "patch", resource, *flags, *options, "-p", "\n   ".join(lines))
