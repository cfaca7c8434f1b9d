"""The edge for visitors: terminates TLS, checks Access, and forwards requests through the tunnel."""

import secrets
from html import escape
from typing import Any
from urllib.parse import quote, urlencode

import jwt
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from lab.edge import TEAM_DOMAIN
from lab.edge.access import (
    LoginAttempt,
    Logins,
    Signer,
    admits_email,
    admits_service,
    find_application,
    find_service_token,
    get_session_duration_s,
    is_bypassed,
)
from lab.edge.http2 import Headers, Stream
from lab.edge.mailbox import Mailbox
from lab.edge.store import Resource, Store
from lab.edge.tunnel import NoConnector, OriginUnreachable, Tunnels, request_headers

SESSION, APP_SESSION = "CF_Authorization", "CF_AppSession"
CLIENT_ID, CLIENT_SECRET = "cf-access-client-id", "cf-access-client-secret"
TEAM = f"haproof.{TEAM_DOMAIN}"  # the host of its login pages
TEAM_SESSION = {"aud": TEAM}  # like an application: the audience of the session cookie at that host
PRIVATE = {"Cache-Control": "private, max-age=0, no-store, no-cache, must-revalidate"}
LOGIN, AUTHORIZED = "/cdn-cgi/access/login/", "/cdn-cgi/access/authorized"
# Cloudflare does not document its forms; these are the requests of other clients that log in by PIN.
SEND, VERIFY = "/cdn-cgi/access/verify-code/", "/cdn-cgi/access/callback"
# Request headers that visitors could forge; the edge sets them itself.
FORGEABLE = frozenset({"cf-connecting-ip", "x-forwarded-for", "x-forwarded-proto", "x-real-ip", "host"})
# Headers with this prefix are the edge's commands to cloudflared, such as new rules. Those of visitors are dropped.
INTERNAL = "cf-cloudflared-"
# Response headers that reveal the origin's software.
HIDDEN_HEADERS = frozenset({"server", "x-powered-by", "via"})
# Of one connection only, never passed on (RFC 9110, section 7.6.1).
HOP_BY_HOP = frozenset(
    [
        *("connection", "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection"),
        *("te", "trailer", "transfer-encoding", "upgrade"),
    ]
)
EVERY_METHOD = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]


def page(title: str, body: str, status: int = 200) -> HTMLResponse:
    """A page that the edge itself returns."""
    text = f"<!doctype html><html lang=en><meta charset=utf-8><title>{title}</title><h1>{title}</h1>{body}</html>"
    return HTMLResponse(text, status, headers={**PRIVATE, "Server": "cloudflare"})


def redirect_to_site(host: str, proof: str) -> Response:
    """The redirect after a login: the public host exchanges the proof for its session cookie."""
    return RedirectResponse(f"https://{host}{AUTHORIZED}?{urlencode({'nonce': proof})}", 302, headers=PRIVATE)


class Edge:
    """Responds for all hosts: public hosts of tunnels, and the login pages of teams."""

    def __init__(self, store: Store, tunnels: Tunnels, mailbox: Mailbox, logins: Logins) -> None:
        self._store, self._tunnels, self._mailbox, self._logins = store, tunnels, mailbox, logins
        self._signer = Signer(store.key, f"https://{TEAM}")

    def application(self) -> Starlette:
        """The ASGI application."""
        return Starlette(routes=[Route("/{path:path}", self._respond, methods=EVERY_METHOD)])

    async def _respond(self, request: Request) -> Response:
        host = (request.headers.get("host") or "").partition(":")[0].lower()
        if host.endswith(f".{TEAM_DOMAIN}"):
            return await self._respond_for_team(request)
        return await self._respond_for_site(host, request)

    # -- a team's own host: logging in

    def _policies(self) -> dict[str, Resource]:
        return {policy["id"]: policy for policy in self._store.all("policies")}

    async def _respond_for_team(self, request: Request) -> Response:
        path = request.url.path
        if path.startswith(LOGIN) and request.method == "GET":
            return self._ask_for_address(path.removeprefix(LOGIN), request)
        if path.startswith(SEND) and request.method == "POST":
            return self._send_pin(path.removeprefix(SEND), request, str((await request.form()).get("email", "")))
        if path.startswith(SEND) and request.method == "GET":
            return self._ask_for_pin(request.query_params.get("nonce", ""))
        if path == VERIFY:  # by the form, or by the link in the e-mail
            return self._verify_pin(await request.form() if request.method == "POST" else request.query_params)
        return page("Not found", "", 404)

    def _find_app(self, aud: str | None) -> Resource | None:
        return next((app for app in self._store.all("apps") if app["aud"] == aud), None)

    def _ask_for_address(self, host: str, request: Request) -> Response:
        app = self._find_app(request.query_params.get("kid"))
        if app is None:
            return page("Unable to find your Access application!", "", 404)
        if not any(p["type"] == "onetimepin" for p in self._store.all("identity_providers")):
            return page("No way to log in is set up", "", 403)
        email = self._signer.read_email(request.cookies.get(SESSION, ""), TEAM_SESSION)
        if email and admits_email(app, self._policies(), email):  # single sign-on
            path = request.query_params.get("redirect_url", "/")
            return redirect_to_site(host, self._logins.prove(LoginAttempt(app["aud"], host, path, email, None, 0)))
        action = f"https://{TEAM}{SEND}{quote(host)}?{request.url.query}"
        return page("Sign in", form(action, {"client_id": ""}, "email", "email", "Send me a code"))

    def _send_pin(self, host: str, request: Request, email: str) -> Response:
        app = self._find_app(request.query_params.get("kid"))
        if app is None:
            return page("Unable to find your Access application!", "", 404)
        email, path = email.strip(), request.query_params.get("redirect_url", "/")
        admitted = email.isprintable() and admits_email(app, self._policies(), email)
        state, pin = self._logins.begin(app["aud"], host, path, email, admitted=admitted)
        if pin:
            link = f"https://{TEAM}{VERIFY}?{urlencode({'nonce': state, 'code': pin})}"
            self._mailbox.send_pin(email, host, pin, link)
        query = urlencode({**request.query_params, "nonce": state})
        return RedirectResponse(f"https://{TEAM}{SEND}{quote(host)}?{query}", 302, headers=PRIVATE)

    def _ask_for_pin(self, state: str) -> Response:
        """The same page for all addresses, so that it does not reveal which ones are authorised."""
        attempt = self._logins.started.get(state)
        if attempt is None:
            return page("Invalid login session", "", 400)
        text = f"<p>A code has been sent to {escape(attempt.email)}, if this address may enter.</p>"
        return page("Enter the code", text + form(VERIFY, {"nonce": state}, "code", "text", "Sign in"))

    def _verify_pin(self, form_data: Any) -> Response:
        state = str(form_data.get("nonce", ""))
        attempt = self._logins.started.get(state)
        if attempt is None:
            return page("Invalid login session", "", 400)
        proof = self._logins.verify_pin(state, str(form_data.get("code", "")))
        if proof is None:
            query = urlencode({"kid": attempt.aud, "redirect_url": attempt.path})
            return RedirectResponse(f"https://{TEAM}{LOGIN}{attempt.host}?{query}", 302, headers=PRIVATE)
        response = redirect_to_site(attempt.host, proof)
        session = self._signer.sign(TEAM_SESSION, {"email": attempt.email, "type": "org"})
        response.set_cookie(SESSION, session, secure=True, httponly=True, path="/")
        return response

    # -- a public host

    async def _respond_for_site(self, host: str, request: Request) -> Response:
        record = next((r for r in self._store.all("records") if r["name"] == host and r["proxied"]), None)
        tunnel = self._store.get("tunnels", record["content"].partition(".")[0]) if record else None
        if tunnel is None:
            return page("Error 1016: Origin DNS error", "", 530)
        path = request.scope["raw_path"].decode("latin-1")  # as the visitor spelled it
        if path == AUTHORIZED:
            return self._authorize(host, request)
        query = request.scope["query_string"].decode("latin-1")
        target = f"{path}?{query}" if query else path
        app = find_application(self._store.all("apps"), host, path)
        if app and (refusal := self._check_access(app, host, target, request)):
            return refusal
        return await self._forward(tunnel, host, target, request)

    def _check_access(self, app: Resource, host: str, target: str, request: Request) -> Response | None:
        """The response to a visitor without access: an error, or a redirect to the login. None with access."""
        if is_bypassed(app, self._policies()):
            return None
        if CLIENT_ID in request.headers or CLIENT_SECRET in request.headers:
            pair = request.headers.get(CLIENT_ID, ""), request.headers.get(CLIENT_SECRET, "")
            token = find_service_token(self._store.all("service_tokens"), *pair)
            if token is None:
                return page("Invalid service token", "", 401)
            if not admits_service(app, self._policies(), token):
                return page("Forbidden", "<p>This service token may not enter here.</p>", 403)
            return None
        if session := request.cookies.get(SESSION):
            email = self._signer.read_email(session, app)
            # The policy may have changed since the login.
            if email and admits_email(app, self._policies(), email):
                return None
        # Like a session, it is signed by Access, but it opens nothing.
        meta = jwt.encode({"hostname": host, "kid": app["aud"], "type": "meta"}, self._store.key, "RS256")
        query = urlencode({"kid": app["aud"], "redirect_url": target, "meta": meta}, quote_via=quote)
        response = RedirectResponse(f"https://{TEAM}{LOGIN}{host}?{query}", 302, headers=PRIVATE)
        response.headers["WWW-Authenticate"] = f'Cloudflare-Access resource_metadata="https://{host}/"'
        response.set_cookie(APP_SESSION, secrets.token_hex(8), secure=True, httponly=True, path="/", max_age=86400)
        return response

    def _authorize(self, host: str, request: Request) -> Response:
        """End a login: exchange the proof of the right PIN, which is valid once, for a session cookie of this host."""
        attempt = self._logins.redeem(request.query_params.get("nonce", ""), host)
        app = self._find_app(attempt.aud) if attempt else None
        if attempt is None or app is None:
            return page("Forbidden", "<p>This login is not valid, or was used before.</p>", 403)
        # Only a path of this host, to prevent an open redirect.
        path = "/" + attempt.path.lstrip("/\\")
        response = RedirectResponse(path, 302, headers=PRIVATE)
        token = self._signer.sign(app, {"email": attempt.email})
        life_s = get_session_duration_s(app)
        response.set_cookie(SESSION, token, secure=True, httponly=True, samesite="lax", path="/", max_age=life_s)
        return response

    async def _forward(self, tunnel: Resource, host: str, target: str, request: Request) -> Response:
        visitor = request.client.host if request.client else ""
        edge_headers = [
            ("X-Forwarded-Proto", "https"),
            ("X-Forwarded-For", visitor),
            ("CF-Connecting-IP", visitor),
        ]
        received = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in request.headers.raw]
        dropped = FORGEABLE | {CLIENT_ID, CLIENT_SECRET}
        headers = edge_headers + [
            (name, value)
            for name, value in remove_connection_headers(received)
            if name.lower() not in dropped and not name.lower().startswith(INTERNAL)
        ]
        has_body = "transfer-encoding" in request.headers or request.headers.get("content-length", "0") != "0"
        try:
            status, response_headers, stream = await self._tunnels.request(
                tunnel["id"],
                request_headers(request.method, host, target, headers),
                request.stream() if has_body else None,
            )
        except NoConnector:
            return page("Error 1033: Cloudflare Tunnel error", "<p>The host is not reachable now.</p>", 530)
        except OriginUnreachable:
            return page("Error 502: Bad gateway", "<p>The web server reported a bad gateway error.</p>", 502)
        except TimeoutError:
            return page("Error 524: A timeout occurred", "", 524)
        reply = TunnelResponse(stream, status)
        reply.raw_headers = [
            (name.lower().encode("latin-1"), value.encode("latin-1"))
            for name, value in remove_connection_headers(response_headers)
            if name.lower() not in HIDDEN_HEADERS
        ] + [(b"server", b"cloudflare")]
        return reply


class TunnelResponse(StreamingResponse):
    """The origin's response. If it breaks off, so does the visitor's connection, which shows that it is incomplete."""

    def __init__(self, stream: Stream, status: int) -> None:
        super().__init__(stream.body(), status)
        self._stream = stream

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send it, and close the tunnel's stream, even if the visitor disconnects."""
        try:
            if self._stream.has_ended:  # it needs no task that waits for a disconnect
                await self.stream_response(send)
            else:
                await super().__call__(scope, receive, send)
        finally:
            self._stream.close()


def remove_connection_headers(headers: Headers) -> Headers:
    """The headers without those that apply to one connection only."""
    listed = {
        word.strip().lower() for name, value in headers if name.lower() == "connection" for word in value.split(",")
    }
    removed = HOP_BY_HOP | listed
    return [(name, value) for name, value in headers if name.lower() not in removed]


def form(action: str, hidden: dict[str, str], name: str, kind: str, label: str) -> str:
    """An HTML form with one field."""
    fields = "".join(f'<input type=hidden name="{escape(k)}" value="{escape(v)}">' for k, v in hidden.items())
    field = f'<label>{escape(name)} <input type="{kind}" name="{name}" required></label>'
    return f'<form method=post action="{escape(action)}">{fields}{field}<button>{escape(label)}</button></form>'
