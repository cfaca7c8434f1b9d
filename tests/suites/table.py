"""All long tests. A part runs alone, or in a suite, on the lab that the part before it has left."""

from collections.abc import Mapping
from dataclasses import dataclass, field

DESIGNS = {"lab": 45, "ha": 55, "cached": 55, "cluster": 70, "nas": 65}  # with the minutes of a certification


@dataclass(frozen=True)
class Step:
    """A command of the Python environment. `{SEED}` stands for that variable of make."""

    command: str
    only_loopback: bool = False  # as root, it gets a network namespace without other interfaces
    own_network: bool = False  # it needs root and an empty network namespace
    certifies: str = ""  # the design whose certificate it writes


@dataclass(frozen=True)
class Part:
    """A long test. A continued run skips the `steps` that passed; `before` and `after` run in every attempt."""

    name: str
    minutes: int  # an estimate for two slow cores
    summary: str
    steps: tuple[Step, ...]
    before: tuple[Step, ...] = ()
    after: tuple[Step, ...] = ()
    exports: Mapping[str, str] = field(default_factory=dict)
    needs: str = ""  # a variable of make that must name a folder
    tests_judge: bool = False  # a change of the evaluation alone makes it due
    is_traced: bool = True  # False if it runs a copy of the code, so that every change makes it due

    @property
    def begins_empty(self) -> bool:
        return (*self.before, *self.steps)[0] == DELETE


def select_lab(name: str) -> dict[str, str]:
    """Return the variables of a separate lab."""
    return {"HAPROOF_LAB_STATE": f"/var/lib/haproof-{name}", "HAPROOF_LAB_RUN": f"/run/haproof-{name}"}


STOP, DELETE = Step("python -m lab down"), Step("python -m lab down --delete")
# Only for tests that do not depend on each other: those that passed with the same code do not run again.
CONTINUED = "python -m pytest -p tests.support.unfinished_run"
SAMPLED = "python -m pytest -p tests.support.sample --seed {SEED} --sample"
ON_CACHED = "--env cached --chaos cached"
BUILD_CACHED = Step("python -m haproof build --env cached")
BUILD_WORDPRESS = Step("python -m tests.support.current_wordpress")
INTERRUPTIONS = "-x tests/target/test_interruptions.py"
REPAIRS = Step(f"{CONTINUED} tests/target/test_site_faults.py tests/target/test_wounds.py")
POWER_CUTS = "tests/target/test_power_cuts_under_load.py"
QUIET = "python -m tests.sabotage.quiet --chaos lab"
SPLITS = ("sql-one-way-partition", "worker-packet-loss", "hypervisor-partition")
WITH_PLUGINS = {"HAPROOF_PLUGINS": "{PLUGINS}"}
FOLDERS = {"SITE": "docs/import.md", "PLUGINS": "docs/plugins.md"}  # with the pages that describe them


def select_mutations(markers: str) -> Step:
    """Return the step that runs the mutation tests with these markers."""
    return Step(f"{CONTINUED} tests/sabotage -m '{markers}' --chaos lab --seed {{SEED}}")


_PARTS = (
    *(
        Part(
            f"certify-{name}",
            minutes,
            f"build and certify {name}.toml",
            (DELETE, Step(f"python -m haproof certify --env {name} --chaos {name}", certifies=name)),
            tests_judge=True,
        )
        for name, minutes in DESIGNS.items()
    ),
    Part(
        "splits",
        25,
        "links that half work, on cluster.toml",
        tuple(Step(f"python -m haproof chaos run {name} --env cluster --chaos cluster") for name in SPLITS),
        before=(Step("python -m haproof build --env cluster"),),
    ),
    Part(
        "incidents",
        15,
        "status explains and repairs a broken site",
        (Step("pytest tests/target/test_incidents.py tests/target/test_bug_report.py tests/target/test_apt.py"),),
    ),
    Part(
        "neighbours",
        25,
        "build and remove a second site of the same name",
        (Step("pytest tests/target/test_neighbours.py --chaos lab"),),
    ),
    Part(
        "rebuild",
        10,
        "delete all machines, and restore the backup",
        (Step("pytest tests/target/test_rebuild.py --chaos lab"),),
    ),
    Part(
        "hosts",
        25,
        "grow a live site to three hosts, and remove it",
        (Step("pytest tests/target/test_hosts.py"),),
        after=(DELETE,),
    ),
    Part(
        "edits",
        95,
        "edit the file of a live site, and grow it to ha",
        (
            Step(
                f"{CONTINUED} tests/target/test_site_edits.py tests/target/test_variants.py "
                "tests/target/test_growing.py --chaos lab"
            ),
        ),
    ),
    Part(
        "stampede",
        5,
        "the page cache's timers and fetches, on loopback",
        (
            Step("pytest tests/provisioning/test_page_cache_waits.py", only_loopback=True),
            Step("python -m tests.benchmarks.stampede", only_loopback=True),
        ),
    ),
    Part(
        "each-machine",
        40,
        "cut the power of each machine of cached.toml",
        (Step(f"python -m haproof chaos run each-machine {ON_CACHED}"),),
        before=(BUILD_CACHED,),
    ),
    Part(
        "page-cache",
        20,
        "measure and test the caches of cached.toml",
        (
            Step(f"python -m tests.benchmarks.page_cache {ON_CACHED}"),
            Step(f"pytest tests/sabotage -k full_caches {ON_CACHED}"),
            Step("pytest tests/target/test_shop_behind_caches.py --env cached"),
            DELETE,
        ),
        before=(BUILD_WORDPRESS, BUILD_CACHED),
        exports=WITH_PLUGINS,
    ),
    Part(
        "capacity",
        60,
        "find the capacity of cached.toml, also degraded",
        (Step(f"python -m haproof load capacity --degraded {ON_CACHED}"), DELETE),
        before=(BUILD_CACHED,),
    ),
    Part(
        "lost-worker",
        40,
        "predict and measure capacity without a worker",
        (Step("pytest tests/target/test_lost_worker.py --chaos lab"),),
    ),
    Part(
        "busy-site",
        12,
        "under load: update a plugin, lose the file server",
        (Step("pytest tests/target/test_busy_site.py"),),
    ),
    Part(
        "hypervisor-lost",
        25,
        "lose each host again, and kill such a drill",
        (
            Step("python -m haproof chaos run hypervisor-lost --env cluster --chaos cluster"),
            Step("pytest tests/target/test_killed_host_drill.py tests/target/test_apt.py --env cluster"),
        ),
        before=(Step("python -m haproof build --env cluster"),),
    ),
    Part(
        "hypervisor-emptied",
        20,
        "empty each host of cluster.toml by migration",
        (Step("python -m haproof chaos run hypervisor-emptied --env cluster --chaos cluster"),),
        before=(Step("python -m haproof build --env cluster"),),
    ),
    Part(
        "nas-shop",
        35,
        "shoppers of PLUGINS=FOLDER outlive each host",
        (Step("pytest tests/target/test_shop_on_nas.py"),),
        before=(BUILD_WORDPRESS, Step("python -m haproof build --env nas")),
        after=(DELETE,),
        exports=WITH_PLUGINS,
        needs="PLUGINS",
    ),
    Part(
        "nas-move",
        45,
        "move a site to the NAS and back, killed each step",
        (Step("pytest -x tests/target/test_move_to_nas.py"),),
        after=(DELETE,),
    ),
    Part(
        "ruler",
        20,
        "measure outages of known length",
        (Step("python -m tests.benchmarks.ruler", own_network=True),),
        tests_judge=True,
    ),
    Part("records", 2, "judge the drills in out/ again", (Step("python -m tests.suites.records"),), tests_judge=True),
    Part(
        "drills",
        100,
        "all drills on lab.toml",
        # Drills alone test no promise completely, and such a run is inconclusive.
        (Step(f"{CONTINUED} features -m 'acceptance or drill' --chaos lab --drills all --seed {{SEED}}"),),
    ),
    Part(
        "sabotage-checks",
        105,
        "acceptance scenarios must notice mutations",
        (select_mutations("sabotage and not slow_mutation"),),
    ),
    Part(
        "sabotage-drills",
        115,
        "disruptive scenarios must notice mutations",
        (select_mutations("slow_mutation"),),
        tests_judge=True,
    ),
    Part(
        "some-mutations",
        25,
        "three of those mutations, picked by the seed",
        (Step(f"{SAMPLED} 3 tests/sabotage -m slow_mutation --chaos lab"),),
        tests_judge=True,
    ),
    Part(
        "quiet-calm",
        85,
        "test a healthy site five times; nothing may fail",
        (Step(f"{QUIET} --runs 5 --load calm"),),
        tests_judge=True,
    ),
    Part(
        "quiet-busy",
        100,
        "the same, while all processors are busy",
        (Step(f"{QUIET} --runs 5 --load busy"),),
        tests_judge=True,
    ),
    Part(
        "upgrades",
        65,
        "the drills upgrade and update on a released site",
        (Step("pytest -s -x tests/target/test_upgrades.py"),),
        before=(DELETE,),
        after=(DELETE,),
    ),
    Part(
        "takeover",
        40,
        "take over a target of the latest release",
        (Step("pytest -s tests/target/test_takeover.py"),),
        before=(DELETE,),
        after=(DELETE,),
    ),
    Part(
        "interruptions", 120, "interrupt builds at every action", (Step(f"pytest {INTERRUPTIONS}"),), before=(DELETE,)
    ),
    Part(
        "some-interruptions",
        30,
        "eight of those interruptions, picked by the seed",
        (Step(f"{SAMPLED} 8 {INTERRUPTIONS}"),),
        before=(DELETE,),
    ),
    Part(
        "build-power-cuts",
        80,
        "cut all power during a build and an update",
        (Step(f"{CONTINUED} -x tests/target/test_power_cuts_of_builds.py"),),
        before=(DELETE,),
    ),
    Part(
        "power-cuts",
        55,
        "cut all power 20 times while the site is in use",
        (Step(f"pytest {POWER_CUTS} -k post_update_or_upload"),),
        before=(Step("python -m haproof build"),),
        exports={"HAPROOF_SEED": "{SEED}"},
    ),
    Part(
        "shop-power-cuts",
        25,
        "the same 5 times, with a shop of PLUGINS=FOLDER",
        (Step(f"pytest {POWER_CUTS} -k no_order_is_lost"),),
        before=(BUILD_WORDPRESS, Step("python -m haproof build")),
        after=(DELETE,),
        exports=WITH_PLUGINS | {"HAPROOF_SEED": "{SEED}"},
        needs="PLUGINS",
    ),
    Part("repairs", 70, "repair a broken site, and heal killed drills", (REPAIRS,)),
    Part(
        "pipeline",
        35,
        "compare drills, and heal from another computer",
        (Step(f"{CONTINUED} tests/target/test_pipeline.py"),),
    ),
    Part(
        "ci-jobs",
        45,
        "run the printed CI jobs, and cancel them",
        (Step(f"{CONTINUED} tests/target/test_jobs_on_lab.py"),),
        before=(Step("python -m haproof build"),),
        is_traced=False,
    ),
    Part(
        "predictions",
        35,
        "predict and drill lab.toml as an existing site",
        (Step(f"{CONTINUED} tests/target/test_lab_predictions.py"),),
        before=(Step("python -m haproof build"),),
    ),
    Part(
        "scheduler",
        25,
        "predict 300 clusters beside a real scheduler",
        (Step("pytest -s tests/existing/test_real_scheduler.py -m scheduler --seed {SEED}", only_loopback=True),),
        before=(Step("python -m tests.support.control_plane"),),
    ),
    Part(
        "own-files",
        15,
        "the installed package runs an owner's files",
        (Step("pytest tests/target/test_owners_files.py"),),
        before=(STOP,),
        after=(STOP,),
        is_traced=False,
    ),
    Part(
        "home",
        35,
        "drill a site that haproof did not build",
        (Step("pytest tests/target/test_home_site.py"),),
        before=(DELETE,),
        after=(DELETE,),
        exports=select_lab("home"),
    ),
    Part(
        "remedies",
        30,
        "on such a site: remedies, drains, a lost host",
        (Step("pytest tests/target/test_home_remedies.py"),),
        before=(DELETE,),
        after=(DELETE,),
        exports=select_lab("home"),
    ),
    Part(
        "volumes",
        25,
        "on such a site: an attached volume loses its node",
        (Step("pytest tests/target/test_home_volumes.py"),),
        before=(DELETE,),
        after=(DELETE,),
        exports=select_lab("home"),
    ),
    Part(
        "owner",
        45,
        "import and certify the site in SITE=FOLDER",
        (Step("pytest tests/target/test_owner.py"),),
        after=(STOP,),
        exports=select_lab("owner") | {"HAPROOF_OWNER_SITE": "{SITE}"},
        needs="SITE",
    ),
    Part(
        "new-site",
        25,
        "build the file of init, and patch that site",
        (Step("pytest -x tests/target/test_new_site.py"),),
        before=(DELETE,),
        after=(DELETE,),
        exports=select_lab("new"),
    ),
    Part(
        "plugins",
        5,
        "a test plugin, and any PLUGINS=FOLDER, on NDB",
        (Step("python -m lab.mirror build"), BUILD_WORDPRESS, Step("pytest tests/plugins", only_loopback=True)),
        exports=WITH_PLUGINS,
    ),
    Part(
        "shop",
        45,
        "a shop of PLUGINS=FOLDER through power cuts",
        (Step("pytest tests/target/test_shop.py"),),
        before=(BUILD_WORDPRESS,),
        after=(DELETE,),
        exports=WITH_PLUGINS,
        needs="PLUGINS",
    ),
    Part(
        "vm",
        30,
        "faults of the kernel's NFS in virtual machines",
        (Step("pytest tests/target/test_virtual_machines.py"), DELETE),
        before=(DELETE,),
        exports=select_lab("vm"),
    ),
    Part("emulation", 30, "the lab's guests, daemon and NFS client", (Step("pytest tests -m emulation"),)),
)
PARTS = {part.name: part for part in _PARTS}
# The drills `upgrade` and `update` need the site that their part prepares. `cache` is a released target of make.
ALIASES = {"upgrade": "upgrades", "update": "upgrades", "cache": "cached"}

# Each begins with an empty lab. A part that changes the target for good comes after those that share it.
SUITES = {
    "lab": ("certify-lab", "incidents", "neighbours", "rebuild", "hosts"),
    "ha": ("certify-ha",),
    "cached": ("stampede", "certify-cached", "each-machine", "page-cache"),
    "load": ("capacity",),
    "sizing": ("lost-worker", "busy-site"),
    "cluster": ("certify-cluster", "hypervisor-lost", "hypervisor-emptied"),
    "nas": ("certify-nas", "nas-shop"),
    "moves": ("nas-move",),
    "links": ("splits",),
    "outages": ("ruler", "drills"),
    "mutations": ("sabotage-checks",),
    "slow-mutations": ("sabotage-drills",),
    "false-alarms": ("quiet-calm",),
    "busy-false-alarms": ("quiet-busy",),
    "builds": ("interruptions",),
    "power": ("power-cuts", "shop-power-cuts"),
    "power-in-builds": ("build-power-cuts",),
    "changes": ("edits",),
    "comparisons": ("pipeline", "ci-jobs"),
    "healing": ("repairs",),
    "releases": ("upgrades", "takeover"),
    "existing": ("predictions", "own-files", "home", "remedies"),
    "storage": ("volumes",),
    "rescheduling": ("scheduler",),
    "wordpress": ("plugins", "new-site", "owner", "shop"),
    "emulator": ("vm", "emulation"),
    "sabotage": ("sabotage-checks", "sabotage-drills"),
    "quiet": ("quiet-calm", "quiet-busy"),
    "faults": ("interruptions", "repairs"),
}
