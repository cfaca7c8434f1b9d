"""The mailbox of the site's owner: Dovecot serves a Maildir by IMAP over TLS."""

import base64
import grp
import hashlib
import os
import pwd
import uuid
from dataclasses import dataclass
from email.message import EmailMessage
from email.utils import formatdate
from pathlib import Path

from common.atomic_file import write_bytes
from lab.host_command import run

PROGRAM = "/usr/sbin/dovecot"
PORT = 993
USER = "editor@example.org"
OTHER_ADDRESS = "editor@example.net"  # a second address of the same mailbox
# No process needs more rights than the one account, so this also works without root.
CONFIG = """\
base_dir = {folder}/run
state_dir = {folder}/run
log_path = /dev/stderr
protocols = imap
listen = {address}
default_internal_user = {account}
default_internal_group = {group}
default_login_user = {account}
first_valid_uid = 1
ssl = required
auth_failure_delay = 0
service anvil {{
  chroot =
  unix_listener anvil-auth-penalty {{
    mode = 0
  }}
}}
service imap-login {{
  chroot =
  inet_listener imap {{
    port = 0
  }}
  inet_listener imaps {{
    port = {port}
  }}
}}
"""
# Debian 12 has Dovecot 2.3 and Debian 13 has 2.4. Each refuses the other's names for these settings.
CONFIG_2_3 = """\
ssl_cert = <{certificate}
ssl_key = <{key}
mail_location = maildir:{folder}/Maildir
passdb {{
  driver = passwd-file
  args = {folder}/users
}}
userdb {{
  driver = static
  args = uid={account} gid={group} home={folder}/Maildir
}}
"""
CONFIG_2_4 = """\
dovecot_config_version = 2.4.0
dovecot_storage_version = 2.4.0
ssl_server_cert_file = {certificate}
ssl_server_key_file = {key}
mail_driver = maildir
mail_path = {folder}/Maildir
passdb passwd-file {{
  passwd_file_path = {folder}/users
}}
userdb static {{
  fields {{
    uid = {account}
    gid = {group}
    home = {folder}/Maildir
  }}
}}
"""


def deliver(maildir: Path, message: bytes) -> None:
    """Add an e-mail to a Maildir, as a file of the Maildir's owner."""
    draft, owner = maildir / "tmp" / uuid.uuid4().hex, maildir.stat()
    draft.write_bytes(message)
    os.chown(draft, owner.st_uid, owner.st_gid)
    draft.rename(maildir / "new" / draft.name)


@dataclass(frozen=True)
class ImapServer:
    """Dovecot with one mailbox. Its files are in `folder`, which the user `nobody` must be able to reach."""

    folder: Path

    @property
    def maildir(self) -> Path:
        """Where e-mails are delivered."""
        return self.folder / "Maildir"

    @property
    def argv(self) -> list[str]:
        """The command that runs it in the foreground."""
        return [PROGRAM, "-F", "-c", str(self.folder / "dovecot.conf")]

    def prepare(self, address: str, port: int, password: str, certificate: Path, key: Path) -> None:
        """Write the configuration, and create the mailbox with one e-mail to OTHER_ADDRESS."""
        account = pwd.getpwnam("nobody") if os.getuid() == 0 else pwd.getpwuid(os.getuid())  # Dovecot refuses root
        self.folder.mkdir(exist_ok=True)
        self.folder.chmod(0o755)
        for path in (self.maildir, *(self.maildir / name for name in ("tmp", "new", "cur"))):
            path.mkdir(0o700, exist_ok=True)
            os.chown(path, account.pw_uid, account.pw_gid)
        digest = base64.b64encode(hashlib.sha256(password.encode()).digest()).decode()
        write_bytes(self.folder / "users", f"{USER}:{{SHA256}}{digest}\n".encode(), mode=0o600)
        os.chown(self.folder / "users", account.pw_uid, account.pw_gid)
        names = {"account": account.pw_name, "group": grp.getgrgid(account.pw_gid).gr_name}
        config = (CONFIG_2_3 if run(PROGRAM, "--version").startswith("2.3.") else CONFIG_2_4) + CONFIG
        (self.folder / "dovecot.conf").write_text(
            config.format(folder=self.folder, address=address, port=port, certificate=certificate, key=key, **names)
        )
        message = EmailMessage()
        message["From"], message["To"], message["Date"] = USER, OTHER_ADDRESS, formatdate()
        message["Subject"] = "My second address"
        message.set_content("E-mails to this address arrive in this mailbox.")
        deliver(self.maildir, bytes(message))
