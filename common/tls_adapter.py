"""An adapter of `requests` for servers with a certificate from their owner's CA."""

from typing import Any

from requests.adapters import HTTPAdapter
from urllib3.util import create_urllib3_context

from common.tls import share_between_threads


class PrivateCaAdapter(HTTPAdapter):
    """Verifies certificates as `common.tls` does, without the stricter rules of Python 3.13."""

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        """As in requests."""
        context = share_between_threads(create_urllib3_context(verify_flags=0))
        super().init_poolmanager(*arguments, ssl_context=context, **options)
