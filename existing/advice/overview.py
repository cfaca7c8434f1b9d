"""All applications that a cluster publishes, against all its nodes and zones. Only the API is read."""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from urllib.parse import urlsplit

from pydantic import ValidationError

from clients.kubeconfig import ClusterReader
from common.grouping import group_pairs
from common.text import limit_list
from environments.site import ExistingSite, SiteMachine
from existing.advice.columns import Column, list_columns
from existing.advice.effects import Prediction
from existing.advice.prediction import Predictor
from existing.advice.remedies import Adviser, rank_remedy
from existing.cluster.addresses import list_outside_addresses
from existing.cluster.applications import Application, find_routed_workloads, list_applications
from existing.cluster.discovery import describe_workload
from existing.cluster.facts import Remedy, Risk
from existing.cluster.fleeting import list_fleeting_data
from existing.cluster.machines import SiteUnclear, list_machines
from existing.cluster.objects import ClusterObjects, explain_failed_reads, remove_kind
from existing.cluster.scheduling.nodes import list_down_nodes
from existing.cluster.tunnels import list_tunnels

NAME = "home"  # of the file that tests one application further
NO_HOST = "http://unnamed.invalid"  # for a route whose host is a pattern that no URL can have
LISTED_MAX = 4


@dataclass(frozen=True)
class Row:
    """An application with a prediction for each column. `outside` has the addresses beyond the cluster that it needs.

    The commands of `questions` settle its doubts.
    """

    application: Application
    on_nodes: Mapping[str, Prediction]
    on_groups: Mapping[str, Prediction]
    outside: Sequence[str] = ()
    remedies: Sequence[Remedy] = ()
    questions: Sequence[Remedy] = ()

    @property
    def name(self) -> str:
        """`NAMESPACE/NAME` of its workload, or else of its Service."""
        return remove_kind(self.application.workload) if self.application.workload else self.application.service

    @cached_property
    def predictions(self) -> Mapping[str, Prediction]:
        """By the names of all columns."""
        return {**self.on_nodes, **self.on_groups}

    @cached_property
    def worst(self) -> list[str]:
        """The nodes whose loss is the greatest."""
        return list_worst(self.on_nodes)

    @property
    def prediction(self) -> Prediction:
        """That of the first of these."""
        return self.on_nodes[self.worst[0]]

    @cached_property
    def general(self) -> list[str]:
        """What is unknown for each node."""
        return list(dict.fromkeys(text for one in self.predictions.values() for text in one.general))


def list_worst(predictions: Mapping[str, Prediction]) -> list[str]:
    """The names of the greatest losses."""
    rank = max((one.rank for one in predictions.values()), default=None)
    return [name for name, one in predictions.items() if one.rank == rank]


@dataclass(frozen=True)
class Overview:
    """`rows` has the worst first, and `remedies` those of the whole cluster. The nodes in `down` are not Ready now.

    `lines` are a file that tests one application further. `is_inconclusive`: a read has failed, or rights are missing
    and no application was found.
    """

    context: str
    server: str
    columns: Sequence[Column]
    down: Sequence[str]
    rows: Sequence[Row]
    remedies: Sequence[Remedy]
    unexamined: Sequence[str]
    lines: Sequence[str]
    is_inconclusive: bool

    @property
    def nodes(self) -> list[str]:
        """Their names."""
        return [column.name for column in self.columns if not column.is_group]

    def list_remedies(self) -> list[Remedy]:
        """Each once: first those of the applications' own parts, and among these the longest outage first."""
        remedies = sorted((*(one for row in self.rows for one in row.remedies), *self.remedies), key=rank_remedy)
        first: dict[str, Remedy] = {}
        return [one for one in remedies if first.setdefault(one.change, one) is one]

    def index_general(self) -> dict[str, list[str]]:
        """The applications to which each doubt about all nodes applies."""
        return group_pairs((text, row.name) for row in self.rows for text in row.general)


def survey_cluster(
    reader: ClusterReader, kubeconfig: Path, namespaces: Collection[str] = (), label: str | None = None
) -> Overview:
    """`kubeconfig` is as the owner writes it; `label` groups nodes. Raises ClusterUnreadable and SiteUnclear."""
    objects = ClusterObjects(reader)
    site = _create_site(kubeconfig, reader, NO_HOST)
    machines = list_machines(site, objects.nodes, needs_addresses=False)
    columns = list_columns(objects, [machine.name for machine in machines], label)
    applications = _select_applications(objects, namespaces)
    risks = tuple(list_fleeting_data(objects, site, "", is_wordpress=False))
    surveyed = [_survey(objects, kubeconfig, one, machines, columns, risks) for one in applications]
    surveyed.sort(key=lambda one: one[0].name)
    surveyed.sort(key=lambda one: one[0].prediction.rank, reverse=True)
    rows = [row for row, _ in surveyed]
    # The cluster's timers change only an outage that ends by itself, as that of the mildest application may.
    remedies = next((adviser.list_cluster_remedies() for _, adviser in reversed(surveyed) if adviser), [])
    lines, down = _write_file(objects, kubeconfig, reader.context, rows), sorted(list_down_nodes(objects))
    unexamined = [*_list_unexamined(objects)]
    is_inconclusive = bool(explain_failed_reads(objects.unread.items()) or (objects.unread and not rows))
    return Overview(
        reader.context_name, reader.server, columns, down, rows, remedies, unexamined, lines, is_inconclusive
    )


def _select_applications(objects: ClusterObjects, namespaces: Collection[str]) -> list[Application]:
    """A mistyped namespace must not pass a gate."""
    homes = [(one.key.partition("/")[0], one) for one in list_applications(objects)]
    if (empty := sorted({*namespaces} - {home for home, _ in homes})) and not objects.unread:
        found = ", ".join(sorted({home for home, _ in homes})) or "none"
        raise SiteUnclear("--namespace", f"the namespace {empty[0]} publishes no application; those that do: {found}")
    return [one for home, one in homes if not namespaces or home in namespaces]


def _survey(
    objects: ClusterObjects,
    kubeconfig: Path,
    application: Application,
    machines: Sequence[SiteMachine],
    columns: Sequence[Column],
    risks: tuple[Risk, ...],
) -> tuple[Row, Adviser | None]:
    groups = [column for column in columns if column.is_group]
    if not application.workload:
        unknown = Prediction((), unknowns=(f"the Service {application.service} leads to no Pod",), may_last=True)
        return Row(application, {one.name: unknown for one in machines}, {one.name: unknown for one in groups}), None
    site = _create_site(kubeconfig, objects.reader, application.url)
    facts = describe_workload(objects, site, application.workload, machines, is_given=False)
    outside = [one.address for one in facts.parts if one.address and one.address not in objects.node_names]
    if urlsplit(application.url).hostname in objects.node_names:  # a NodePort is at every node; this one is an example
        site = _create_site(kubeconfig, objects.reader, NO_HOST)
    predictor = Predictor(site, facts.model_copy(update={"risks": risks}), {})
    adviser = Adviser(predictor)
    on_groups = {column.name: predictor.predict(column.nodes) for column in groups}
    row = Row(application, predictor.predict_all(), on_groups, tuple(dict.fromkeys(outside)))
    return replace(row, remedies=adviser.list_site_remedies(), questions=adviser.list_questions()), adviser


def _create_site(kubeconfig: Path, reader: ClusterReader, url: str) -> ExistingSite:
    values = {"name": NAME, "kubeconfig": str(kubeconfig), "context": reader.context_name or None}
    try:
        return ExistingSite.model_validate({**values, "site": {"url": url}})
    except ValidationError:
        return ExistingSite.model_validate({**values, "site": {"url": NO_HOST}})


def _list_unexamined(objects: ClusterObjects) -> Iterator[str]:
    for tunnel in (one for one in list_tunnels(objects) if one.is_remote and one.is_certain):
        yield f"applications that only the tunnel {tunnel.owner} publishes: its provider has their routes"
    yield from objects.describe_unread()
    if objects.has_failed("policy/v1", "poddisruptionbudgets"):
        yield "disruption budgets, which the API did not show"
    if addresses := list_outside_addresses(objects):
        yield f"the load balancer of {', '.join(limit_list(addresses, LISTED_MAX))}, which is no Pod of the cluster"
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
