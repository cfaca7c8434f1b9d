"""An editor overwrites a post with rising numbers, and a reader must never get one that was replaced."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.evaluation.updates import summarize_updates
from chaos.record.history import UPDATE, History, ReadResult, SaveResult, WriteResult
from chaos.record.updates import Updates
from clients.wordpress import WordPressClient
from common.verdict import Verdict
from tests.support.drill_records import DATA, STEADY_S, Loss, create_record, evaluate


def write(number, started_s, ended_s, error=""):
    times = {"intended_s": started_s, "started_s": started_s, "ended_s": ended_s}
    return WriteResult(item_type=UPDATE, name=str(number), digest="", error=error, **times)


def read(content, started_s, ended_s=None, error=""):
    content = None if content is None else str(content)
    return ReadResult(content=content, started_s=started_s, ended_s=ended_s or started_s + 0.1, error=error)


WRITES = (write(0, 0, 1), write(1, 2, 3), write(2, 4, 5, "timeout"), write(3, 6, 7))


@pytest.mark.parametrize(
    ("reads", "lost"),
    [
        pytest.param([read(0, 1.5), read(1, 3.5), read(3, 8)], (), id="each in turn"),
        pytest.param([read(0, 2.5), read(1, 2.7), read(3, 8)], (), id="during the update"),
        pytest.param([read(0, 1.5, 7.5), read(3, 8)], (), id="a slow read"),
        pytest.param([read(1, 5.5), read(3, 8)], (), id="an update without a response has no effect"),
        pytest.param([read(3, 8), read(2, 9), read(2, 10)], (), id="or a late one"),
        pytest.param([read(None, 3.5), read(3, 8)], (), id="a query fails, and WordPress finds no post"),
        pytest.param([read(0, 3.5), read(3, 8)], ("1",), id="an old number"),
        pytest.param([read(1, 2.2), read(0, 2.5), read(3, 8)], ("1",), id="backwards during the update"),
        pytest.param([read(2, 5.2), read(1, 5.5), read(3, 8)], ("2",), id="backwards from what a reader saw"),
        pytest.param([read(2, 5.2), read(2, 8)], ("3",), id="an update that was seen cannot be late"),
        pytest.param([read(3, 8), read(None, 9), read(None, 10, error="timeout")], ("3",), id="the post is gone"),
        pytest.param([read("<p>", 8)], ("3",), id="other content"),
    ],
)
def test_update_is_lost_if_a_later_read_gets_what_it_replaced(reads, lost):
    summary = summarize_updates(WRITES, reads, lambda _: False, 7.5)
    assert summary.lost == lost
    assert summary.finding.verdict is (Verdict.REFUTED if lost else Verdict.PROVEN)


@pytest.mark.parametrize("reads", [[], [read(1, 3.5)], [read(1, 3.5), read(None, 8, error="HTTP 500")]])
def test_updates_without_a_read_after_the_repair_are_unknown(reads):
    assert summarize_updates(WRITES, reads, lambda _: False, 7.5).finding.verdict is Verdict.INCONCLUSIVE


@given(
    delays=st.lists(st.floats(0.01, 30), min_size=1, max_size=20),
    reading=st.lists(st.tuples(st.floats(1, 60), st.floats(0.01, 5), st.floats(0.01, 5)), max_size=40),
)
def test_site_that_applies_each_request_at_one_moment_loses_nothing(delays, reading):
    """An update that takes more than a second gets no response."""
    applied = {0.0: 0} | {2 * number + delay: number for number, delay in enumerate(delays, 1)}
    writes = [write(0, 0, 0.5), *(write(n, 2 * n, 2 * n + 1, "late" * (d > 1)) for n, d in enumerate(delays, 1))]
    reads = [
        read(applied[max(one for one in applied if one <= at_s)], at_s - before_s, at_s + after_s)
        for at_s, before_s, after_s in reading
    ]
    assert not summarize_updates(writes, reads, lambda _: False, 0).lost


@pytest.mark.parametrize(("number", "lost", "unsaved"), [(2, (), ()), (1, (), ("2",)), (0, ("1",), ())])
def test_cold_start_of_an_old_record_may_lose_only_updates_since_the_checkpoint(number, lost, unsaved):
    record = create_record("everything-off", (Loss((*DATA, "write/row"), 0.2, 60),), "lab", services=DATA, is_old=True)
    fault_s = record.header.at_s + STEADY_S
    updates = [write(n, fault_s - before_s, fault_s - before_s + 0.1) for n, before_s in enumerate((5, 4, 1))]
    result = evaluate(History([*record.events, *updates, read(number, fault_s + 62)]))
    assert (result.writes[-1].item_type, result.writes[-1].lost, result.writes[-1].unsaved) == (UPDATE, lost, unsaved)
    assert ("(update) acknowledged and lost" in result.finding.reason) is bool(lost)


@pytest.mark.parametrize(
    ("error", "later", "lost"), [("HTTP 503", (1,), ()), ("HTTP 503", (2, 1), ("2",)), ("", (1,), ("2",))]
)
def test_number_that_only_a_reader_saw_before_the_database_stopped_was_not_confirmed(error, later, lost):
    record = create_record("everything-off", (Loss(DATA, 0.2, 60),), "lab", services=DATA)
    updates = [write(1, STEADY_S - 3, STEADY_S - 2.5), write(2, STEADY_S - 0.3, STEADY_S + 0.1, error)]
    reads = [read(2, STEADY_S - 0.2), *(read(number, STEADY_S + 62 + at) for at, number in enumerate(later))]
    stopped = SaveResult(names=("a row",), is_saved=False, ended_s=STEADY_S + 60)
    assert evaluate(History([*record.events, *updates, *reads, stopped])).writes[-1].lost == lost
    assert evaluate(History([*record.events, *updates, *reads])).writes[-1].lost == ("2",)


class Posts(BaseHTTPRequestHandler):
    """The REST API for one post. `server.serve` chooses among all its contents."""

    def do_POST(self):
        self.server.contents.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["content"])
        self.reply(200, {"id": 5})

    def do_GET(self):
        if (content := self.server.serve(self.server.contents)) is None:
            return self.reply(404, {"code": "rest_post_invalid_id"})
        return self.reply(200, {"content": {"raw": content}})

    def reply(self, status, body):
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


@pytest.mark.parametrize(
    ("serve", "verdict"),
    [
        (lambda all_: all_[-1], Verdict.PROVEN),
        (lambda all_: all_[0], Verdict.REFUTED),
        (lambda _: None, Verdict.REFUTED),
    ],
    ids=["the newest", "the first", "none"],
)
def test_editor_and_reader_find_out_which_content_a_site_serves(serve, verdict):
    writes, reads, stop = [], [], threading.Event()

    def note(result):
        reads.append(result)
        if len(writes) > 2 and result.started_s > writes[2].ended_s:
            stop.set()

    with ThreadingHTTPServer(("127.0.0.1", 0), Posts) as server:
        server.contents, server.serve = [], serve
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        client = WordPressClient(f"http://127.0.0.1:{server.server_port}")
        client.session.auth = ("editor", "password")
        updates = Updates(prefix="p-", write_interval_s=0.01, read_interval_s=0.01)
        editor = threading.Thread(target=updates.write, args=[lambda: client, writes.append, stop])
        editor.start()
        updates.read(lambda: client, note, stop)
        editor.join()
        server.shutdown()
    assert server.contents[:3] == ["0", "1", "2"]
    assert summarize_updates(writes, reads, lambda _: False, 0).finding.verdict is verdict
