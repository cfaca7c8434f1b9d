"""Saves the main values of the last build on every machine; without them, a lost site would look like a first build."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from pydantic import HttpUrl

from common.formats import FORMAT
from common.parallel import in_parallel
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.target.survey import DATA_ROLES, RECORD, Survey


def create_record(environment: Environment) -> Mapping[str, tuple[str, ...]]:
    """The recorded values: where the site's data are, and what the next build must know of this file."""
    site, edge, kubernetes = environment.wordpress, environment.edge, environment.kubernetes
    hypervisor, helm = environment.hypervisor, environment.helm
    sources = [kubernetes.packages, environment.ndb.packages]
    sources += [*([helm.packages] if helm else []), *([edge.packages] if edge else [])]
    return {
        "format": (str(FORMAT),),
        "site": (site.database,),
        "account": (f"{site.database_user}@{site.database_clients}",),
        "host": (edge.public_host,) if edge else (),
        "former host": edge.former_hosts if edge else (),
        "cloudflare": (f"{edge.account_id} {edge.zone_id}",) if edge else (),
        "vip": (str(site.vip),),
        "pool": (environment.metallb.pool,),
        "engine": (environment.ndb.default_storage_engine,),
        "image": (site.image,),
        "title": (encode_text(site.title),),
        "administrator": (site.admin_user,),
        "email": (site.admin_email,),
        "advertisement": (environment.metallb.advertisement,),
        "storage": (hypervisor.storage,),
        "resource pool": (hypervisor.pool,) if hypervisor.pool else (),
        "template image": (strip_secrets(hypervisor.template.image_url),),
        "packages": tuple(" ".join((strip_secrets(s.url), s.suite, *s.components)) for s in sources),
        **{f"disk of {machine.name}": (str(machine.disk_gib),) for machine in environment.machines},
        "registry mirror": (strip_secrets(mirror),) if (mirror := kubernetes.registry_mirror) else (),
        "kubelet": (json.dumps(kubernetes.kubelet, sort_keys=True),) if kubernetes.kubelet else (),
        "controller manager": tuple(f"{name}={value}" for name, value in sorted(kubernetes.controller_manager.items())),
        "machine": tuple(machine.name for machine in environment.machines),
    }


def encode_text(text: str) -> str:
    """Any text as a value of the record, which has one value per line and ignores spaces around it."""
    return text if text.strip().splitlines() == [text] else json.dumps(text)


def strip_secrets(url: HttpUrl) -> str:
    """The host and the path of a URL: its login and its query may be secret, and every machine gets the record."""
    return f"{url.host}{url.path}"


@dataclass(frozen=True)
class TargetRecorded:
    """Writes the record to every machine, as the last action of a build."""

    survey: Survey
    name: str = "target recorded"

    def _create_record(self) -> Mapping[str, tuple[str, ...]]:
        """With the folder on the NAS, whose name the file does not have."""
        places = (place for disk in self.survey.contents_by_role(Role.NFS).values() for place in disk.all("nas"))
        return {**create_record(self.survey.environment), "files": tuple(places)}

    def _outdated(self) -> Iterator[Machine]:
        wanted = self._create_record()
        for machine in self.survey.environment.machines:
            contents = self.survey.contents.get(machine)
            if contents is None or any(contents.all(key) != values for key, values in wanted.items()):
                yield machine

    def pending(self) -> Sequence[str]:
        """One line if any machine has no record, or an old one."""
        outdated = [machine.name for machine in self._outdated()]
        return [f"record the target on {len(outdated)} machines"] if outdated else []

    def apply(self) -> None:
        """Write the record, first to machines with data, then to the others; raises ActionFailed.

        Builds read it from the others (`Survey.recorded`), which still have the former values if this is interrupted.
        """
        rows = [f"{key}\t{value}\n" for key, values in self._create_record().items() for value in values]
        script = f"mkdir -p $(dirname {RECORD}) && cat > {RECORD}.new && sync {RECORD}.new && mv {RECORD}.new {RECORD}"
        outdated = list(self._outdated())
        for has_data in (True, False):
            group = [machine for machine in outdated if (machine.role in DATA_ROLES) is has_data]
            in_parallel(group, lambda machine: self.survey.shell.check(machine, script, stdin="".join(rows)))
