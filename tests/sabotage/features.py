"""The scenarios that mutation tests run, and what their tags say."""

import re
from collections.abc import Mapping
from pathlib import Path

from certificate.features import get_tags, list_scenarios, needs_nas, needs_page_cache

ROOT = Path(__file__).parent.parent.parent
FEATURES = ROOT / "features"
LAYERS = frozenset(re.findall(r"^ *(\w+): layer - ", (ROOT / "pytest.ini").read_text(), re.MULTILINE))
PROMISE = re.compile(r"[PM]\d+")
# The tags of each scenario by its name, sorted by file.
SCENARIOS: Mapping[str, frozenset[str]] = {scenario.name: get_tags(scenario) for scenario in list_scenarios(FEATURES)}
# Only targets with a page cache have these.
WITH_CACHE = frozenset(scenario.name for scenario in list_scenarios(FEATURES) if needs_page_cache(scenario))
WITH_NAS = frozenset(scenario.name for scenario in list_scenarios(FEATURES) if needs_nas(scenario))
# What a failure of each scenario refutes: its promises, or only itself if it has none.
CLAIMS = {name: frozenset(filter(PROMISE.fullmatch, tags)) or frozenset({name}) for name, tags in SCENARIOS.items()}
