"""The scenarios of `features/`, as pytest-bdd has parsed them."""

from dataclasses import dataclass
from pathlib import Path

from pytest_bdd.feature import get_features
from pytest_bdd.parser import ScenarioTemplate

from environments.model import Environment

PAGE_CACHE_FEATURE, NAS_FEATURE = "page_cache.feature", "nas.feature"


@dataclass(frozen=True)
class Scenario:
    """A scenario, identified by its file and name."""

    file: str
    name: str

    @classmethod
    def of(cls, template: ScenarioTemplate) -> "Scenario":
        """The identity of a scenario that pytest-bdd has parsed."""
        return cls(str(Path(template.feature.filename).resolve()), template.name)


def get_tags(template: ScenarioTemplate) -> frozenset[str]:
    """The tags of a scenario, including those of its rule and feature."""
    return frozenset(template.tags | template.feature.tags | (template.rule.tags if template.rule else set()))


def needs_page_cache(template: ScenarioTemplate) -> bool:
    """Whether a scenario is about the page cache. Runs and certificates of other targets do not have it."""
    return Path(template.feature.filename).name == PAGE_CACHE_FEATURE


def needs_nas(template: ScenarioTemplate) -> bool:
    """Whether a scenario is about files on a NAS. Runs and certificates of other targets do not have it."""
    return Path(template.feature.filename).name == NAS_FEATURE


def applies_to(template: ScenarioTemplate, environment: Environment | None) -> bool:
    """Whether runs and certificates of this target have the scenario; None is a target that was not opened."""
    if needs_page_cache(template):
        return bool(environment and environment.page_cache)
    return not needs_nas(template) or bool(environment and environment.nfs.server)


def list_scenarios(folder: Path) -> tuple[ScenarioTemplate, ...]:
    """Every scenario below `folder`, by file and in the file's order."""
    features = sorted(get_features([str(folder)]), key=lambda feature: feature.filename)
    return tuple(template for feature in features for template in feature.scenarios.values())
