"""Opens the paths below /wp-admin that public pages use, with `edge.public_forms`.

For a request, Access takes the application with the longest path. A policy with the decision `bypass` lets everybody
pass. provisioning/php/access.php keeps administrators out of these paths, so they are opened after the replicas have
got that file.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from clients.cloudflare import Account, Application, Policy
from environments.model import Environment
from provisioning.php import OPEN_PATHS


def build_forms_policy(environment: Environment) -> Policy:
    """The policy that lets everybody reach the forms. The names of the forms' applications start with this name."""
    return Policy(f"{environment.tag} public forms", "bypass", ({"everyone": {}},))


def build_forms_applications(environment: Environment, policy: str) -> list[Application]:
    """The forms' applications, which use the policy with the id `policy`. One per host: the limit is five paths."""
    edge, name = environment.public_side, build_forms_policy(environment).name
    return [
        Application(f"{name} {host}", tuple(f"{host}/{path}" for path in OPEN_PATHS), (policy,), (), "24h")
        for host in (edge.public_host, *edge.former_hosts)
        if edge.public_forms
    ]


def list_protecting_applications(account: Account) -> list[Application]:
    """The Access applications of the public host, except haproof's bypass for forms; raises ActionFailed."""
    environment = account.environment
    opened = {application.uris for application in build_forms_applications(environment, "")}
    return [each for each in account.applications_over(environment.public_side.public_host) if each.uris not in opened]


@dataclass(frozen=True)
class FormsOpened:
    """Creates the policy and the applications of the open paths."""

    account: Account
    name: str = "public forms opened"

    def pending(self) -> Sequence[str]:
        """A line for each object that is not as declared; raises ActionFailed."""
        environment = self.account.environment
        if not environment.public_side.public_forms:
            return []
        declared = build_forms_policy(environment)
        policy, existing = self.account.policies().get(declared.name), self.account.applications()
        return [
            *([] if policy == declared else [f"policy {declared.name}"]),
            *(
                f"open {', '.join(application.uris)} to everybody"
                for application in build_forms_applications(environment, policy.id if policy else "")
                if application not in existing
            ),
        ]

    def apply(self) -> None:
        """Create or update the policy, and then the applications; raises ActionFailed."""
        account = self.account
        declared = build_forms_policy(account.environment)
        policy = account.policies().get(declared.name)
        policy_id = account.set_policy(replace(declared, id=policy.id if policy else ""))
        ids = {application.name: application.id for application in account.applications()}
        for application in build_forms_applications(account.environment, policy_id):
            account.set_application(replace(application, id=ids.get(application.name, "")))


@dataclass(frozen=True)
class FormsClosed:
    """Deletes the applications of hosts whose paths are no longer open, and their policy after the last one."""

    account: Account
    everything: bool = False
    name: str = "public forms closed"

    def _list_undeclared(self) -> Iterator[tuple[str, str, str]]:
        """Yields (description, kind in the API, id) for each object to delete."""
        environment = self.account.environment
        prefix = build_forms_policy(environment).name
        declared = [] if self.everything else [each.name for each in build_forms_applications(environment, "")]
        for application in self.account.applications():
            if application.name.startswith(f"{prefix} ") and application.name not in declared:
                yield f"Access application {application.name}", "applications", application.id
        if not declared and (policy := self.account.policies().get(prefix)):
            yield f"policy {policy.name}", "policies", policy.id

    def pending(self) -> Sequence[str]:
        """A line for each object to delete; raises ActionFailed."""
        return [f"delete the {description}" for description, _, _ in self._list_undeclared()]

    def apply(self) -> None:
        """Delete the applications, and then the policy; raises ActionFailed."""
        for _, kind, id_ in list(self._list_undeclared()):
            self.account.delete_access(kind, id_)
