"""A web server on the loopback interface, with fixed responses."""

from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.support.served import run_server


@contextmanager
def serve_files(files):
    """Yield the server's URL. By path, `files` has a body, a status, or a function of the request that returns one."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.response_headers = {}
            found = files.get(self.path.partition("?")[0], 404)
            found = found(self) if callable(found) else found
            status, body = (found, b"") if isinstance(found, int) else (200, found)
            body = body.encode() if isinstance(body, str) else body
            self.send_response(status)
            for name, value in {"Content-Length": len(body), **self.response_headers}.items():
                self.send_header(name, value)
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

        def do_HEAD(self):
            self.do_GET()

        def log_message(self, *_):
            pass

    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
        yield f"http://127.0.0.1:{server.server_port}"
