"""Writes and runs scripts of `varnishtest` for the rules of the page cache."""

import re
import subprocess
from tempfile import NamedTemporaryFile

from environments.load import find_environment, load_environment
from load.run import find_free_port
from provisioning.actions.preparation import create_page_cache_job
from provisioning.nodes.texts import render_vcl

JOB = create_page_cache_job(load_environment(find_environment("cached")))
WORDPRESS, DEAD = ("${s1_addr}", "${s1_port}"), ("127.0.0.1", "1")
# With these, a page is too old for readers after TOO_OLD, as long as WordPress works.
SHORT = {"lifetime_s": 0.05, "grace_s": 0.05}
TOO_OLD = "delay 0.2"
QUICK_COMPILER = "cc_command=exec gcc -fpic -shared -o %o %s"  # without optimisation, in a quarter of the time


def run_script(*steps, replies=(), probes=False, before="", **values):
    """Run `steps` of visitors. WordPress must get exactly the requests of `replies`, on a connection each."""
    port = find_free_port()
    values["listener"] = ("127.0.0.1", port)
    vcl = render_vcl(JOB, "cache01", **{"replicas": [WORDPRESS] * 3, "lifetime_s": 600, **values})
    if not probes:  # they would take the replies
        vcl = re.sub(r"^ *\.probe = .*$", "", vcl, flags=re.MULTILINE)
    exchanges = "\naccept\n".join(replies)
    script = f"""varnishtest "page cache"
{before}
server s1 {{
{exchanges}
}} -start
varnish v1 -arg "-a tunnel=127.0.0.1:{port} -a inside=127.0.0.1:0 -p '{QUICK_COMPILER}'" -vcl {{
{vcl.replace("vcl 4.1;", "")}
}} -start
{chr(10).join(steps)}
server s1 -wait
"""
    with NamedTemporaryFile("w", suffix=".vtc") as file:
        file.write(script)
        file.flush()
        command = ["varnishtest", "-t", "50", "-b", "16M", file.name]
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    lines = [
        line
        for line in done.stdout.splitlines()
        if re.match(r"----|#|\*\*\s.*(EXPECT|===)|.*(Error|CLI RX.*(Line|rror))", line)
    ]
    assert done.returncode == 0, "\n".join(lines[-40:]) + done.stderr


def _options(headers):
    return " ".join(f"-hdr {{{header}}}" for header in headers)


def _expectations(side, expected):
    return "\n".join(f"expect {side}.{line}" for line in expected)


def reply(body="page", *headers, status=200, gets=()):
    """WordPress responds once; `gets` has expectations of the request."""
    return f'rxreq\n{_expectations("req", gets)}\ntxresp -status {status} {_options(headers)} -body "{body}"'


def bypassed(*arguments, **options):
    """Like `reply`, for a request without a body that the cache passes on: it first looks for a replica."""
    return f"{reply('', gets=['method == OPTIONS', 'url == *'])}\naccept\n{reply(*arguments, **options)}"


def visit(url="/", *headers, label, body="page", status=200, method="GET", sends="", at="inside", gets=()):
    """A visitor must get this response."""
    host = [] if any(header.startswith("Host:") for header in headers) else ["Host: www.example.org"]
    name = "cache01" if at == "inside" else "cache-1"
    expected = [f"status == {status}", f"http.X-Cache == {label}", f"http.X-Cache-Name == {name}", "http.Age >= 0"]
    expected += [*([f'body == "{body}"'] if body is not None else []), *gets]
    return f"""client c1 -connect ${{v1_{at}_sock}} {{
txreq -req {method} -url {{{url}}} {_options([*host, *headers])} {f'-body "{sends}"' if sends else ""}
rxresp {"-no_obj" if method == "HEAD" else ""}
{_expectations("resp", expected)}
}} -run"""


def count(counter, value):
    """A counter of Varnish must reach this value."""
    return f"varnish v1 -expect {counter} == {value}"
