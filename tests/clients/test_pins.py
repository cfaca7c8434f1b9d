"""PINs from a real IMAP server and from a terminal."""

import os
import pty
import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from email.message import EmailMessage
from email.utils import formatdate

import pytest

from clients.imap import ImapMailbox, MailboxError, read_pin
from clients.pins import TypedPins
from common.verdict import NotTested
from environments.secret import SecretRef
from lab.edge.imap import OTHER_ADDRESS, deliver
from lab.edge.mailbox import compose_pin_email
from tests.support.live_imap import live_imap

HOST, ADMIN = "www.example.org", "editor@example.org"
WRONG_PASSWORD = "a wrong password"


def compose(text="Your login code: 012345", subtype="plain", cte="7bit", charset="utf-8", **headers):
    message = EmailMessage()
    defaults = {
        "From": '"Cloudflare" <noreply@notify.cloudflare.com>',
        "To": ADMIN,
        "Subject": f"Cloudflare Access login code for {HOST}",
        "Date": formatdate(),
    }
    for name, value in (defaults | headers).items():
        message[name] = value
    message.set_content(text, subtype=subtype, cte=cte, charset=charset)
    return bytes(message)


PIN_EMAILS = {
    "plain": {},
    "base64": {"cte": "base64"},
    "latin-1": {"text": "Grüße. " * 10 + "Your code is 012345.", "cte": "quoted-printable", "charset": "latin-1"},
    "html": {"text": "<style>.code{top: 999999 }</style><h1>Your code</h1><p>012345</p>", "subtype": "html"},
    "other numbers": {"text": "Ticket 111111\nYour code (https://a.example/222222?n=333333)\n012345\nId 444444"},
    "tagged subject": {"Subject": f"[EXTÉRNAL] Cloudflare Access login code for {HOST}"},
    "recipient with a name": {"To": "The Editor <Editor@Example.org>"},
}
OTHER_EMAILS = {
    "another sender": {"From": "noreply@notcloudflare.com"},
    "sender in the name": {"From": '"noreply@notify.cloudflare.com" <a@example.net>'},
    "another recipient": {"To": "chief.editor@example.org"},
    "another site": {"Subject": f"Cloudflare Access login code for staging.{HOST}"},
    "a longer host": {"Subject": f"Cloudflare Access login code for {HOST}.uk"},
    "an invoice": {"text": "Invoice 123456 is paid."},
    "old": {"Date": formatdate(0)},
    "no date": {"Date": "soon"},
}


@pytest.mark.parametrize("name", PIN_EMAILS)
def test_pin_is_read_from_every_form_of_e_mail(name):
    assert read_pin(compose(**PIN_EMAILS[name]), ADMIN, HOST) == "012345"


@pytest.mark.parametrize("name", OTHER_EMAILS)
def test_other_e_mails_have_no_pin(name):
    assert read_pin(compose(**OTHER_EMAILS[name]), ADMIN, HOST) is None


@pytest.mark.parametrize("raw", [b"", b"\xff\x00", compose().replace(b"utf-8", b"unknown")])
def test_malformed_e_mails_have_no_pin(raw):
    assert read_pin(raw, ADMIN, HOST) is None


@pytest.fixture(scope="module")
def server():
    with live_imap() as running:
        yield running


@pytest.fixture
def mailbox(server):
    return ImapMailbox(server[0], HOST, interval_s=0.05)


def change(mailbox, **settings):
    return replace(mailbox, settings=mailbox.settings.model_copy(update=settings))


def test_only_a_new_pin_is_read_and_no_e_mail_is_marked(server, mailbox):
    maildir = server[1]
    deliver(maildir, compose("Your code: 111111"))
    wait = mailbox.expect_pin(ADMIN)
    assert wait(0) is None
    deliver(maildir, bytes(compose_pin_email(ADMIN, HOST, "222222", "https://example.org/?code=333333")))
    deliver(maildir, compose("Your code: 444444", To=OTHER_ADDRESS))
    names = {path.name for path in (maildir / "new").iterdir()}
    assert wait(10) == "222222"
    # A Maildir has the flags of an e-mail in its file name.
    assert {path.name for path in (maildir / "new").iterdir()} == names
    assert len(names) == 4


def test_pin_is_found_in_another_folder(server, mailbox):
    folder = server[1] / ".Unerw&APw-nschte Post"
    for path in (folder, folder / "tmp", folder / "new", folder / "cur"):
        path.mkdir()
        shutil.chown(path, server[1].owner(), server[1].group())
    wait = change(mailbox, folders=("INBOX", "Unerwünschte Post")).expect_pin(ADMIN)
    deliver(folder, compose())
    assert wait(10) == "012345"


def test_mailbox_receives_only_addresses_that_it_has_an_e_mail_to(mailbox):
    assert mailbox.receives(OTHER_ADDRESS)
    assert not mailbox.receives('else"where@example.net')


def test_password_may_have_any_letters():
    with live_imap("pässwörter") as (settings, _):
        assert ImapMailbox(settings, HOST).receives(OTHER_ADDRESS)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"password": SecretRef(reference="env:WRONG")}, "refuses the login .* check edge.imap.password"),
        ({"ca": None}, "is not trusted .* check edge.imap.ca"),
        ({"folders": ("Missing",)}, "has no folder “Missing”"),
    ],
)
def test_error_names_the_setting(mailbox, monkeypatch, settings, message):
    monkeypatch.setenv("WRONG", WRONG_PASSWORD)
    with pytest.raises(MailboxError, match=message) as raised:
        change(mailbox, **settings).expect_pin(ADMIN)
    assert WRONG_PASSWORD not in str(raised.getrepr(funcargs=True))


@pytest.fixture
def terminal():
    person, program = pty.openpty()
    yield person, os.ttyname(program)
    os.close(person)
    os.close(program)


@pytest.mark.parametrize(
    ("lines", "pin"), [(["012345"], "012345"), (["", "12", " 012 345"], "012345"), (["None"], None)]
)
def test_person_is_asked_until_the_response_is_valid(terminal, lines, pin):
    person, path = terminal
    os.write(person, b"999999\n")
    with ThreadPoolExecutor() as pool:
        typed = pool.submit(TypedPins(path, response_s=30).expect_pin(ADMIN), 30)
        for line in lines:
            shown = b""
            while not shown.endswith(b"30 s: "):
                shown += os.read(person, 1000)
            os.write(person, f"{line}\n".encode())
        assert typed.result() == pin


def test_absent_person_is_not_a_missing_pin(terminal, tmp_path):
    with pytest.raises(NotTested, match="nobody typed"):
        TypedPins(terminal[1], response_s=0).expect_pin(ADMIN)(30)
    with pytest.raises(NotTested, match="needs a terminal"):
        TypedPins(str(tmp_path / "tty")).expect_pin(ADMIN)
