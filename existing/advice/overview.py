"""All applications that a cluster publishes, against all its nodes. Only the API is read."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from urllib.parse import urlsplit

from pydantic import ValidationError

from common.formats import FORMAT
from environments.site import OwnSite
from existing.advice.prediction import Prediction, Predictor
from existing.cluster.applications import Application, find_routed_workloads, list_applications
from existing.cluster.discovery import describe_workload
from existing.cluster.machines import list_machines
from existing.cluster.objects import ClusterObjects, explain_failed_reads, remove_kind
from existing.cluster.tunnels import list_tunnels
from provisioning.clients.kubeconfig import ClusterReader

NAME = "home"  # of the file that tests one application further
NO_HOST = "http://unnamed.invalid"  # for a route whose host is a pattern that no URL can have


@dataclass(frozen=True)
class Row:
    """An application with a prediction for each node. `outside` has the addresses beyond the cluster that it needs."""

    application: Application
    predictions: Mapping[str, Prediction]
    outside: Sequence[str] = ()

    @property
    def name(self) -> str:
        """`NAMESPACE/NAME` of its workload, or else of its Service."""
        return remove_kind(self.application.workload) if self.application.workload else self.application.service

    @property
    def worst(self) -> list[str]:
        """The nodes whose loss is the greatest."""
        rank = max(one.rank for one in self.predictions.values())
        return [name for name, one in self.predictions.items() if one.rank == rank]

    @property
    def prediction(self) -> Prediction:
        """That of the first of these."""
        return self.predictions[self.worst[0]]


@dataclass(frozen=True)
class Overview:
    """`rows` has the worst first. `lines` are a file that tests one of them further.

    `is_inconclusive`: a read has failed, or rights are missing and no application was found.
    """

    context: str
    server: str
    nodes: Sequence[str]
    rows: Sequence[Row]
    unexamined: Sequence[str]
    lines: Sequence[str]
    is_inconclusive: bool

    def format_json(self) -> str:
        """For `--json`."""
        rows = [
            {
                **asdict(row.application),
                "name": row.name,
                "worst": row.worst,
                "outside": row.outside,
                "without": {name: _describe(one) for name, one in row.predictions.items()},
            }
            for row in self.rows
        ]
        cluster = {"context": self.context, "server": self.server, "unexamined": self.unexamined}
        return json.dumps({"format": FORMAT, **cluster, "inconclusive": self.is_inconclusive, "applications": rows})


def _describe(prediction: Prediction) -> dict[str, object]:
    return {
        "kind": prediction.loss.kind,
        **asdict(prediction.loss),
        "causes": list(map(str, prediction.deciding)),
        "rules": {rule: rule.basis for rule in prediction.rules},
        "unknown": prediction.unknowns,
    }


def survey_cluster(reader: ClusterReader, kubeconfig: Path) -> Overview:
    """`kubeconfig` is as the owner would write it. Raises ClusterUnreadable and SiteUnclear."""
    objects = ClusterObjects(reader)
    machines = list_machines(_create_site(kubeconfig, NO_HOST), objects.nodes, needs_addresses=False)
    names, rows = [machine.name for machine in machines], []
    for application in list_applications(objects):
        if not application.workload:
            unknown = Prediction((), unknowns=(f"the Service {application.service} leads to no Pod",))
            rows.append(Row(application, dict.fromkeys(names, unknown)))
            continue
        site = _create_site(kubeconfig, application.url)
        facts = describe_workload(objects, site, application.workload, machines, is_given=False)
        outside = [one.address for one in facts.parts if one.address and one.address not in objects.node_names]
        # A NodePort is at every node; the one in its URL is only an example.
        site = _create_site(kubeconfig, NO_HOST) if urlsplit(application.url).hostname in objects.node_names else site
        rows.append(Row(application, Predictor(site, facts, {}).predict_all(), tuple(dict.fromkeys(outside))))
    rows.sort(key=lambda row: row.name)
    rows.sort(key=lambda row: row.prediction.rank, reverse=True)
    lines = _write_file(objects, kubeconfig, reader.context, rows)
    unexamined = [*_list_unexamined(objects)]
    is_inconclusive = bool(explain_failed_reads(objects.unread.items()) or (objects.unread and not rows))
    return Overview(reader.context_name, reader.server, names, rows, unexamined, lines, is_inconclusive)


def _create_site(kubeconfig: Path, url: str) -> OwnSite:
    try:
        return OwnSite.model_validate({"name": NAME, "kubeconfig": str(kubeconfig), "site": {"url": url}})
    except ValidationError:
        return _create_site(kubeconfig, NO_HOST)


def _list_unexamined(objects: ClusterObjects) -> Iterator[str]:
    for tunnel in (one for one in list_tunnels(objects) if one.is_remote and one.is_certain):
        yield f"applications that only the tunnel {tunnel.owner} publishes: its provider has their routes"
    yield from objects.describe_unread()
    yield "routers, whatever else is outside the cluster, and whether nodes share a host"


def _write_file(objects: ClusterObjects, kubeconfig: Path, context: str | None, rows: Sequence[Row]) -> list[str]:
    """For the worst application that its URL alone identifies; best one with a host name of its own."""
    applications = [row.application for row in rows if row.application.workload and "*" not in row.application.url]
    applications.sort(key=lambda one: not (urlsplit(one.url).hostname or "").strip("0123456789."))
    for application in applications:
        if find_routed_workloads(objects, application.url)[0] == [application.workload]:
            values = {"name": NAME, "kubeconfig": str(kubeconfig), "context": context, "site.url": application.url}
            return [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in values.items() if value]
    return []
