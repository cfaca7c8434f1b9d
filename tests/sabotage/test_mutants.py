"""A mutant must differ from the part that it replaces. These tests need no target."""

from http.server import HTTPServer

import pytest

from chaos.record.history import ProbeResult
from chaos.record.probe import PageProbe, ProbePlan
from chaos.record.recorder import start_recorder
from chaos.record.tail import Tail
from common.poll import poll
from tests.benchmarks.ruler import OkHandler
from tests.support.served import run_server


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "sees_outage"), [("chaos.record.probe", True), ("tests.sabotage.mutants.cached_page", False)]
)
def test_probe_with_a_cache_sees_no_outage(tmp_path, module, sees_outage):
    class RespondsOnce(OkHandler):
        has_responded = False

        def do_GET(self):
            if not RespondsOnce.has_responded:
                RespondsOnce.has_responded = True
                super().do_GET()

    file = tmp_path / "probes.jsonl"

    def read_errors():
        return [event.error for event in Tail(file).read() if isinstance(event, ProbeResult)]

    with run_server(HTTPServer(("127.0.0.1", 0), RespondsOnce)) as server, start_recorder(module, file) as recorder:
        page = PageProbe(service="page", host="127.0.0.1", port=server.server_port, interval_s=0.2)
        recorder.send_plan(ProbePlan(probes=(page,)))
        poll("a correct response", lambda: not all(read_errors()), timeout_s=30, interval_s=0.1)
        count = len(read_errors()) + 5
        poll("further probes", lambda: len(read_errors()) >= count, timeout_s=30, interval_s=0.1)
    assert bool(read_errors()[-1]) == sees_outage
