"""Receivers limit the length of a message, and may refuse one for ever."""

import pytest

from nightly import delivery
from nightly.memory import Memory, Message

LONG = "".join(f"Failed: scenario {number}\n" for number in range(250)) + "x" * 2500


def deliver(nights, *bodies):
    memory, receivers = Memory(), {"hook": nights.environment.nightly.notify["hook"]}
    for number, body in enumerate(bodies):
        delivery.queue(memory, Message(title=str(number), body=body), receivers)
    return delivery.deliver(memory, receivers), [message.body for message in memory.outbox]


@pytest.mark.parametrize("is_known", [True, False])
def test_long_message_arrives_whole_whether_apprise_knows_the_limit_or_not(nights, webhook, monkeypatch, is_known):
    lengths = []
    webhook.refuses = lambda text: lengths.append(len(text)) or len(text) > 2000
    if is_known:
        monkeypatch.setattr("apprise.plugins.custom_json.NotifyJSON.body_maxlen", 2000)
    assert deliver(nights, LONG, "next") == ([], [])
    assert "".join("".join(each["message"].split()) for each in webhook.messages) == "".join(LONG.split()) + "next"
    assert (max(lengths) <= 2000) is is_known


def test_overflow_in_the_address_counts(nights, monkeypatch):
    monkeypatch.setenv("HOOK_URL", "json://127.0.0.1/?overflow=truncate")
    assert delivery.create_receiver(nights.environment.nightly.notify["hook"])[0].overflow_mode == "truncate"


def test_refused_message_is_kept_until_it_would_block_another(nights, webhook):
    webhook.refuses = lambda text: text == "spam"
    assert deliver(nights, "spam")[1] == ["spam"]
    assert deliver(nights, "spam", "next") == ([], [])
    assert [(each["title"], each["message"]) for each in webhook.messages] == [("0", delivery.REFUSED), ("1", "next")]
