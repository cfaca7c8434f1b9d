"""Released names that have moved to `diagnosis.cause`."""
# ruff: noqa: PLC0414 - their former place

from diagnosis.cause import API_SERVER as API_SERVER
from diagnosis.cause import CLUSTER_PARTS as CLUSTER_PARTS
from diagnosis.cause import CRASHING as CRASHING
from diagnosis.cause import ETCD as ETCD
from diagnosis.cause import EVIDENCE_MAX as EVIDENCE_MAX
from diagnosis.cause import MASKED as MASKED
from diagnosis.cause import NAMED_MAX as NAMED_MAX
from diagnosis.cause import RUNS_WITHOUT_FAULTS as RUNS_WITHOUT_FAULTS
from diagnosis.cause import SHELL_LOOP_MIN as SHELL_LOOP_MIN
from diagnosis.cause import Analysis as Analysis
from diagnosis.cause import Cause as Cause
from diagnosis.cause import Checks as Checks
from diagnosis.cause import Conclusion as Conclusion
from diagnosis.cause import MachineReport as MachineReport
from diagnosis.cause import SiteState as SiteState
from diagnosis.cause import Trace as Trace
from diagnosis.cause import spell_build as spell_build
