"""The tolerances of drill evaluation, in one table. Every certificate prints the table that applied to its run.

A change that makes a value more lenient needs a test with a record just beyond the new value that still fails.
"""

# A response that takes longer counts as a failure; shorter delays are latency, which load tests measure. Nielsen's
# usability studies: a delay of up to a second does not interrupt a person's thoughts. The limit is twice that, because
# machines that boot take processor time from the web servers.
RESPONSE_MAX_S = 2.0
# For complete pages, and for posts and uploads, which need WordPress too: people wait ten seconds before they turn to
# something else (the same studies).
PAGE_RESPONSE_MAX_S = 10.0
# When MetalLB's speaker starts on a node, it claims the virtual address until it has found the other speakers.
ADDRESS_CLAIM_MAX_S = 0.25
# After this many served requests in a row, a service is back. With one of ten replicas down, such a streak has a
# chance of 1 in 37,000.
SERVED_IN_A_ROW = 100
# kube-proxy picks a replica at random, so the failures among n requests are binomially distributed. Chance alone
# exceeds the mean by this many standard deviations about once in a million times.
SHARE_DEVIATIONS = 5.0
# With this much CPU steal on the computer that measures, a failure may be that computer's.
CPU_TAKEN_MIN_PERCENT = 20.0
# Where the target runs on the computer that measures: the share of the time from which that computer is overloaded,
# because some task waits for a processor, or all tasks wait for a disk or for memory.
CPU_WAIT_MIN_PERCENT, STALL_MIN_PERCENT = 80.0, 25.0
# A CPU overload continues while the processors are this busy. The kernel's CPU wait is a mean of all processors, and
# drops while the waiting tasks are queued on only some processors.
CPU_BUSY_MIN_PERCENT = 99.0
# With the defaults of Kubernetes, an overload of this length fails three readiness probes. The replicas then get no
# requests, which ends the overload, but the replicas are Ready again only after their next probe.
LONG_OVERLOAD_S, OVERLOAD_RECOVERY_S = 30.0, 10.0
# A probe that is sent later than this, and later than the next probe is due, has not measured its time.
PROBE_LATE_MAX_S = RESPONSE_MAX_S / 2
# A page cache waits less than two seconds for WordPress before it serves an old copy of a fast page.
STORED_PAGE_MAX_S = 2.0 + RESPONSE_MAX_S
# How long a page cache waits for WordPress. A request that takes as long is evidence that WordPress hangs.
HANGING_S = 1.5
# After a repair, a response is slow if it takes more than RESPONSE_MAX_S, and this many times as long as before.
SLOWER_FACTOR = 3.0
# This long without a failure starts a drill, and ends each round: enough for three results of the slowest probe.
STEADY_S = 6.0
# A service that fails again this many times after a repair may be flapping. The service has recovered only after twice
# its last pause between failures, but needs no more than QUIET_MAX_S: a round waits for 90 s.
RELAPSES, QUIET_MAX_S = 3, 60.0
# Normally undoing a fault takes seconds; if it takes longer, an outage may be the hypervisor's fault.
HEAL_MAX_S = 60.0

TOLERANCES = (
    f"A pause in which every request gets its response is no outage if it is shorter than {RESPONSE_MAX_S:g} s, or "
    f"{PAGE_RESPONSE_MAX_S:g} s for whole pages, posts and uploads.",
    "An outage may exceed its limit by one interval between two probes: it is not measured more precisely.",
    f"One failed request, or one interruption of up to {ADDRESS_CLAIM_MAX_S:g} s, is shown but does not fail a drill "
    "if it is the only failure of its service, or the only one while no fault is injected. If nothing else is "
    f"forgiven, the same applies to a last failed request that follows {SERVED_IN_A_ROW} served ones.",
    "None of these applies to a limit of 0 s that the owner wrote: no request may fail, and no response may take "
    f"{RESPONSE_MAX_S:g} s longer than before the fault.",
    f"The share of failed requests may exceed the share of lost replicas by {SHARE_DEVIATIONS:g} standard deviations, "
    "as requests are sent to replicas at random.",
    f"A service has not recovered if half of its last requests take more than {RESPONSE_MAX_S:g} s, and "
    f"{SLOWER_FACTOR:g} times as long as before the fault.",
    f"After the repair, a service may fail anew {RELAPSES - 1} times within its limit. If it fails more often, it must "
    f"then work for twice as long as between those failures, up to {QUIET_MAX_S:g} s.",
    f"On a site that haproof did not build, single failed requests that are over {STEADY_S:g} s apart may have been "
    "lost on their way. If they alone break a limit, the drill is inconclusive.",
    "Requests that were not measured are judged as served and as failed; if the results differ, the drill is "
    f"inconclusive, which certifies nothing. These are requests that were sent over {PROBE_LATE_MAX_S:g} s late or not "
    f"at all, and failures after the first {HEAL_MAX_S:g} s of a repair or while the measuring computer had "
    f"{CPU_TAKEN_MIN_PERCENT:g} % of CPU steal. If the target runs on that computer, also failures at "
    f"{CPU_WAIT_MIN_PERCENT:g} % of CPU wait and then while the processors stay {CPU_BUSY_MIN_PERCENT:g} % busy, or at "
    f"{STALL_MIN_PERCENT:g} % of disk or memory wait; after {LONG_OVERLOAD_S:g} s or more of such an overload, also "
    f"those of the next {OVERLOAD_RECOVERY_S:g} s.",
)
# Of a target with a page cache.
CACHE_TOLERANCES = (
    f"For cached pages, no failed request is forgiven. While another cache takes over, a pause of {RESPONSE_MAX_S:g} s "
    f"is an outage. Where readers are allowed no outage, a page may take {STORED_PAGE_MAX_S:g} s.",
)
