"""A test shop on loopback as the target of `haproof load`."""

from contextlib import nullcontext
from types import SimpleNamespace

from chaos.record import ledger
from load import campaign
from load.results.samples import Sampler
from load.subject import create_subject
from tests.load.test_load import LAB


def aim_at_shop(monkeypatch, port: int, *, test_shop: bool = True, **load) -> SimpleNamespace:
    """Return the session of a target without machines. The caller lets `Shop` reach the shop's PHP."""
    wordpress = LAB.wordpress.model_copy(update={"vip": f"127.0.0.1:{port}", "test_shop": test_shop})
    changes = {"wordpress": wordpress, "edge": None, "load": LAB.load.model_copy(update={"think_s": 0} | load)}
    session = SimpleNamespace(
        require_built=lambda: session,
        environment=LAB.model_copy(update=changes),
        cluster=SimpleNamespace(core=None),
        database=SimpleNamespace(site=SimpleNamespace(database="shop"), query=lambda _: []),
        locked=lambda _: nullcontext(),
    )
    monkeypatch.setattr(campaign, "open_session", lambda *_, **__: session)
    subject = create_subject(session)
    subject.hosts = ("127.0.0.1",)
    monkeypatch.setattr(campaign, "create_subject", lambda _: subject)
    monkeypatch.setattr("load.subject.sample_by_ssh", lambda _: nullcontext(Sampler()))
    monkeypatch.setattr(ledger, "_delete_marked", lambda *_: [])
    return session
