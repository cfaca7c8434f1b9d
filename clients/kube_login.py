"""Turns a kubeconfig into connections to the Kubernetes API. No copy of a key stays on the disk."""

import logging
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from logging.handlers import BufferingHandler
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import unquote

import urllib3
from kubernetes import client, config

from common.tls import create_tls_context, share_between_threads

_LOADING = threading.Lock()  # the library shares its temporary files between all callers
PLUGIN_FAILED, QUOTED_MAX = "exec: process returned", 300


def load_login(file: Path, context: str | None, folder: Path) -> tuple[client.Configuration, ssl.SSLContext, str]:
    """The settings, a TLS context with the keys, and the end of the error output of a failed exec plugin.

    The library writes embedded keys to files, which stay in the private `folder` until the keys are loaded. Raises
    OSError, and the library's errors.
    """
    settings = client.Configuration()
    with _LOADING, TemporaryDirectory(dir=folder) as private, _record_errors() as errors:
        config.load_kube_config(str(file), context, settings, persist_config=False, temp_file_path=private)
        tls = create_tls_context(settings.ssl_ca_cert)
        if settings.cert_file:
            tls.load_cert_chain(settings.cert_file, settings.key_file, password="")
    if not settings.verify_ssl:
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    failures = [message for record in errors if (message := record.getMessage()).startswith(PLUGIN_FAILED)]
    return settings, tls, " ".join("".join(failures).partition(". ")[2].split())[-QUOTED_MAX:]


@contextmanager
def _record_errors() -> Iterator[list[logging.LogRecord]]:
    """Collect log records: the library only logs the failure of an exec plugin, and continues without credentials."""
    handler = BufferingHandler(capacity=1000)
    logging.getLogger().addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logging.getLogger().removeHandler(handler)


def create_pool(settings: client.Configuration, tls: ssl.SSLContext, proxy_url: str) -> urllib3.PoolManager:
    """Connections to the API; raises ValueError for a proxy that is not an HTTP proxy."""
    options: dict[str, Any] = {"ssl_context": share_between_threads(tls), "cert_reqs": tls.verify_mode, "maxsize": 8}
    if settings.tls_server_name and settings.host.startswith("https:"):
        options["server_hostname"] = settings.tls_server_name
    if not proxy_url:
        return urllib3.PoolManager(**options)
    login = urllib3.util.parse_url(proxy_url).auth
    headers = urllib3.make_headers(proxy_basic_auth=unquote(login)) if login else None
    return urllib3.ProxyManager(proxy_url, proxy_headers=headers, **options)
