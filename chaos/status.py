"""Released names that have moved to `diagnosis`, which has all of `haproof status`."""
# ruff: noqa: PLC0414 - their former place

from diagnosis.checks import ANSWER_S as ANSWER_S
from diagnosis.checks import CHECKS_MIN_S as CHECKS_MIN_S
from diagnosis.checks import FREE_MIN as FREE_MIN
from diagnosis.checks import MARGIN_S as MARGIN_S
from diagnosis.checks import PORTS as PORTS
from diagnosis.checks import SLOW as SLOW
from diagnosis.checks import build_report_script as build_report_script
from diagnosis.checks import diagnose as diagnose
from diagnosis.checks import get_process_age_s as get_process_age_s
from diagnosis.checks import list_units as list_units
from diagnosis.checks import parse_machine_report as parse_machine_report
from diagnosis.checks import run_checks as run_checks
from diagnosis.output import COLOURS as COLOURS
from diagnosis.output import format_json as format_json
from diagnosis.output import parts as parts
from diagnosis.output import show as show
