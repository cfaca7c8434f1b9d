"""Measures how fast a core is, in reference cores.

One of those takes REFERENCE_S for `_work`, as a virtual core of an AMD EPYC with 2.45 GHz does with Debian 12's Python
while all of its cores are busy.
"""

import json
import time
import zlib

REFERENCE_S = 0.008


def measure_core_speed() -> float:
    """The speed of the core that runs this thread, now; 0 if the clock is too coarse to tell.

    It counts CPU time, so other programs change the result little.
    """
    began_s = time.thread_time()
    _work()
    took_s = time.thread_time() - began_s
    return REFERENCE_S / took_s if took_s else 0.0


def _work() -> None:
    """Allocate, parse and compress, as servers do."""
    rows = [{"name": f"pod-{number * 7919 % 10_007}", "ports": [number, 80]} for number in range(300)]
    for _ in range(10):
        text = json.dumps(rows)
        rows = json.loads(text)
        zlib.compress(text.encode())
