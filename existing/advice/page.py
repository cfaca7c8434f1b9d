"""The page of a check: a visitor's way through an existing site, the predicted outages, and the remedies."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from certificate.output.page import templates
from existing.advice.prediction import Predictor
from existing.advice.remedies import Adviser
from existing.cluster.facts import Part, PartKind
from existing.cluster.weak_points import group_by_host, list_unexamined, list_weak_points

PAGE = "site.html"
BESIDE = (PartKind.OPERATOR, PartKind.DNS, PartKind.CONTROL_PLANE)  # no request passes through them


@dataclass(frozen=True)
class PartBox:
    """A part in the picture. Each machine or host in `fatal` stops it."""

    part: Part
    machines: Sequence[str]
    fatal: Sequence[str]

    @property
    def state(self) -> str:
        """`single`, `redundant` or `unknown`."""
        if self.fatal or (self.part.flaw and not self.part.unknown):
            return "single"
        is_untimed = self.part.takeover and not self.part.takeover.steps
        return "redundant" if self.machines and not is_untimed else "unknown"


def write_site_page(folder: Path, predictor: Predictor) -> Path:
    """One HTML file that needs no other; returns it. Raises OSError."""
    facts = predictor.facts
    boxes = [_draw(predictor, part) for part in facts.parts if part.is_vital]
    stages = {kind: own for kind in PartKind if (own := [box for box in boxes if box.part.kind is kind])}
    predictions = sorted(predictor.predict_all().items(), key=lambda item: item[1].rank, reverse=True)
    lengths_s = [length_s for _, one in predictions for length_s in one.lost if math.isfinite(length_s)]
    template = templates().get_template("site.html.j2")
    text = template.render(
        site=predictor.site,
        facts=facts,
        now=datetime.now(UTC),
        way={kind: own for kind, own in stages.items() if kind not in BESIDE},
        beside={kind: own for kind, own in stages.items() if kind in BESIDE},
        singles=sum(box.state == "single" for box in boxes),
        predictions=predictions,
        scale_s=1.25 * max([60.0, *lengths_s]),
        general=dict.fromkeys(text for _, one in predictions for text in one.general),
        doubts=dict.fromkeys(doubt for _, one in predictions for doubt in one.doubts),
        weak_points=list_weak_points(facts),
        remedies=[*Adviser(predictor).list_remedies(), *facts.pitfalls],
        unexamined=list_unexamined(facts),
    )
    (folder / PAGE).write_text(text, encoding="utf-8")
    return folder / PAGE


def _draw(predictor: Predictor, part: Part) -> PartBox:
    facts = predictor.facts
    server, hosts = facts.find_machine(part.address), group_by_host(facts)
    fatal = [machine.name for machine in facts.machines if part in facts.list_lost_parts([machine.name])]
    fatal = fatal or [f"host {host}" for host, names in hosts.items() if part in facts.list_lost_parts(names)]
    if part.address and not server and part.address not in predictor.site.virtual_addresses:
        fatal = ["this one address"]
    return PartBox(part, [server.name] if server else sorted(part.nodes), fatal)
