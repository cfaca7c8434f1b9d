"""Many readers start on old pages: `python -m tests.benchmarks.stampede`, with Varnish and a mock on loopback.

Exit code 1: a reader did not get a page, or a page was fetched more than once in its lifetime.
"""

import argparse
import asyncio
import sys
import time
from collections import Counter, defaultdict
from itertools import pairwise

from common.page_cache import LIFETIME_S
from tests.support.cached_site import Page, Site, run_sites

PAGES, RENDER_S, TIMEOUT_S = 20, 0.3, 10
CONNECTIONS = 500  # more than the readers who arrive while a page is rendered
BODY = "x" * 20_000


async def read_pages(site: Site, rate: int, duration_s: int) -> list[float | BaseException]:
    """Each reader's latency from the scheduled start, or error. Connections are kept, as by the tunnel."""
    results: list[float | BaseException] = []
    began_s = time.monotonic() + 1

    async def read_in_turn(first: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.varnish.tunnel)
        for number in range(first, rate * duration_s, CONNECTIONS):
            due_s = began_s + number / rate
            await asyncio.sleep(due_s - time.monotonic())
            writer.write(f"GET /{number % PAGES}/?gclid={number} HTTP/1.1\r\nHost: {site.host}\r\n\r\n".encode())
            try:
                async with asyncio.timeout_at(due_s + TIMEOUT_S):
                    if not (head := await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200"):
                        raise OSError(head.splitlines()[0])
                    await reader.readexactly(len(BODY))
                results.append(time.monotonic() - due_s)
            except (OSError, EOFError) as error:
                results.append(error)
                writer.close()
                reader, writer = await asyncio.open_connection("127.0.0.1", site.varnish.tunnel)
        writer.close()

    await asyncio.gather(*map(read_in_turn, range(CONNECTIONS)))
    return results


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.stampede", description=__doc__)
    parser.add_argument("--rate", type=int, default=1000, help="readers per second (default: 1000)")
    parser.add_argument("--duration", type=int, default=15, help="seconds of reading (default: 15)")
    parser.add_argument("--age", type=int, default=60, help="seconds for which the pages age first (default: 60)")
    arguments = parser.parse_args()
    fetches: dict[str, list[float]] = defaultdict(list)

    def render(request) -> Page:
        fetches[request.path].append(time.monotonic())
        time.sleep(RENDER_S)
        return Page(BODY)

    with run_sites() as create_site:
        site = create_site()
        site.wordpress = render
        for number in range(PAGES):
            site.get(f"/{number}/")
        time.sleep(arguments.age)
        results = asyncio.run(read_pages(site, arguments.rate, arguments.duration))
    served = [result for result in results if isinstance(result, float)]
    gaps_s = [later - earlier for times in fetches.values() for earlier, later in pairwise(times)]
    gap_s = min(gaps_s, default=0.0)
    sys.stdout.write(
        f"{len(results)} readers, {len(results) - len(served)} failed, longest wait {max(served, default=0):.2f} s\n"
        f"{len(gaps_s)} fetches of {PAGES} pages, at least {gap_s:.1f} s apart (bound: {LIFETIME_S})\n"
    )
    for error, count in Counter(repr(result) for result in results if not isinstance(result, float)).most_common(3):
        sys.stdout.write(f"{count} times {error}\n")
    return int(len(served) < len(results) or gap_s < LIFETIME_S)


if __name__ == "__main__":
    sys.exit(main())
