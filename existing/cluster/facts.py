"""What was discovered of a site. It is stored before a drill, because the cluster's API may be what is down."""

from collections.abc import Collection
from enum import IntEnum, StrEnum
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, SkipValidation, model_validator

from common.formats import Versioned
from environments.roles import Role
from environments.site import ExistingSite, SiteMachine
from existing.cluster.scheduling.fates import Scheduler
from existing.rules import Rule


class Fact(BaseModel):
    """Immutable."""

    model_config = ConfigDict(frozen=True)


class Volume(Fact):
    """A volume with data. `server` serves it by `protocol`; a volume that `is_local` is on the disk of one node.

    One that `is_on_each_node` is a folder of whichever node has the Pod. It counts as local, as the cluster does not
    show what is mounted there. `handle` is its name for the `driver`, and `bound_to` its PersistentVolume. `unread`
    says why that could not be read. `is_attached`: one node has to give it up before another can use it.
    """

    name: str
    access: str = ""
    storage_class: str = ""
    server: str = ""
    is_local: bool = False
    is_on_each_node: bool = False
    protocol: str = "NFS"
    driver: str = ""
    handle: str = ""
    bound_to: str = ""
    unread: str = ""
    is_attached: bool = False
    is_read_only: bool = False

    def __str__(self) -> str:
        local = "a folder of each node" if self.is_on_each_node else "on a node's own disk"
        place = f"{self.protocol} on {self.server}" if self.server else local if self.is_local else ""
        return ", ".join(filter(None, (self.name, self.access, self.storage_class, place)))

    @property
    def is_exclusive(self) -> bool:
        """Whether one node at a time can mount it."""
        return self.access.startswith("ReadWriteOnce")


class Pods(Fact):
    """Pods that serve together: the node of each, and their volumes."""

    name: str
    nodes: tuple[str, ...] = ()
    volumes: tuple[Volume, ...] = ()

    def __str__(self) -> str:
        count = len(self.nodes)
        return f"{count} Pod{'s' * (count != 1)} on {', '.join(sorted({*self.nodes})) or 'no node'}"


class Timer(Fact):
    """A duration. It `is_assumed` unless the cluster has shown it."""

    length_s: float
    is_assumed: bool = True

    def __str__(self) -> str:
        return f"{abs(self.length_s):.0f} s{' (assumed)' * self.is_assumed}"


class ClusterTimers(Fact):
    """What decides when a node is NotReady. `leader` is the node whose controller manager is at work, if known."""

    grace: Timer = Timer(length_s=50)
    monitor: Timer = Timer(length_s=5)
    heartbeat: Timer = Timer(length_s=10)
    leader_lease: Timer = Timer(length_s=15)
    leader: str = ""
    has_manifest: bool = False  # the controller manager is a static Pod
    has_metallb: bool = False


class Tie(StrEnum):
    """Why Kubernetes does not replace a Pod whose node is down."""

    DISK = "its volume is on that node's disk"
    NODE = "it is bound to that node"
    TOLERATION = "it tolerates an unreachable node forever"
    IDENTITY = "a StatefulSet waits for the node's return"
    VOLUME = "its volume stays attached to that node"
    CONTROLLER = "haproof does not know whether its controller replaces it"


class Ownership(Fact):
    """What would undo a patch of a workload.

    `controller`: the object from which an operator writes it; `proxy` is that object as `NAMESPACE/KIND/NAME`, if it is
    an EnvoyProxy. `source`: what applies it from Git. `autoscaler`: what sets its replicas, as `NAMESPACE/KIND/NAME`.
    """

    controller: str = ""
    proxy: str = ""
    source: str = ""
    release: str = ""  # of Helm
    autoscaler: str = ""


class Start(StrEnum):
    """When the steps of a takeover begin."""

    FAULT = "fault"
    NOT_READY = "NotReady"
    EVICTION = "eviction"


class Takeover(Fact):
    """How a product replaces what was on a lost node, in place of Kubernetes. Without `steps`, the time is unknown.

    `operator` is the key of the part that does it. `stops_without_api`: it also stops working when only the control
    plane is lost.
    """

    rule: Rule
    steps: tuple[tuple[str, Timer], ...] = ()
    start: Start = Start.FAULT
    operator: str = ""
    stops_without_api: bool = False


class Announcement(Fact):
    """An address of a load balancer, which one of `candidates` has at a time. Without a `takeover`, it never moves.

    It has the name of its `service` if nothing shows which program announces the address.
    """

    address: str
    candidates: tuple[str, ...]
    takeover: Takeover | None = None
    service: str = ""


class Unknown(Fact):
    """What haproof cannot tell about the loss of one of `machines`; without them, about that of any machine.

    One that `is_minor` concerns something redundant, and so hardly adds to another loss.
    """

    text: str
    machines: tuple[str, ...] = ()
    is_minor: bool = False


class Mobility(Fact):
    """How the Pods of the workload `owner` get from a lost node to one of `destinations`.

    `is_attached`: the node must give up a volume first. `is_released`: the storage deletes the old Pod by force.
    `selector` and `other_tolerations` are JSON, for patches. `single` says why no second Pod may run beside one.
    `refusal` says why the API accepts no new Pod. `is_freed`: a remedy is taken to have removed the tie, which
    the cluster's objects still show.
    """

    owner: str = ""
    tie: Tie | None = None
    destinations: tuple[str, ...] = ()
    toleration: Timer = Timer(length_s=300)
    start: Timer = Timer(length_s=10)
    termination_s: float = 30
    is_attached: bool = False
    is_released: bool = False
    selector: str = "{}"
    other_tolerations: str = "[]"
    single: str = ""
    ownership: Ownership = Ownership()
    refusal: str = ""
    shareable_volumes: tuple[str, ...] = ()  # by its annotations
    is_freed: bool = False


class Distance(IntEnum):
    """What a remedy changes: the application's own namespace, something that it shares, or another application."""

    OWN = 0
    SHARED = 1
    OTHER = 2


class Remedy(Fact):
    """A `change` that the owner may make by `commands`; `subject` is that of its weak point, if it has one.

    It shortens or removes an outage of `outage_s`. Its `distance` is from the application that it helps.
    """

    subject: str = ""
    outage_s: float = 0.0
    distance: Distance = Distance.SHARED
    change: str
    commands: tuple[str, ...] = ()
    gain: str
    price: str


class PartKind(StrEnum):
    """In the order of a visitor's way."""

    TUNNEL = "tunnel"
    INGRESS = "ingress"
    PROXY = "proxy"
    WORKLOAD = "workload"
    DATABASE_PROXY = "database proxy"
    DATABASE = "database"
    SERVICE = "service"
    STORAGE = "storage"
    OPERATOR = "operator"
    DNS = "DNS"
    CONTROL_PLANE = "control plane"


class Part(Pods):
    """Something that the site needs. It has a `member` on each of `nodes`, or is outside the cluster at `address`.

    `needs` has the keys of the parts that it needs. A part `is_vital` unless its users can do without it, as a database
    does without the disk of one member. Members that are stuck do not move to another node by themselves.
    `unknown` says why its machines are not known; `flaw` is a weak point that does not follow from its machines.
    If all requests go to one member, `primary` is its node. One that `is_replicated` outlasts any one machine.
    `members_needed` is the owner's word, and comes before `needs_majority`. The Service of one that `keeps_unready`
    never stops sending requests to a lost member.
    """

    kind: PartKind
    member: str = "Pod"
    address: str = ""
    needs: tuple[str, ...] = ()
    needs_majority: bool = False
    is_vital: bool = True
    is_stuck: bool = False
    unknown: str = ""
    flaw: str = ""
    mobility: Mobility | None = None
    primary: str = ""
    is_replicated: bool = False
    takeover: Takeover | None = None
    members_needed: int = 0
    keeps_unready: bool = False

    def __str__(self) -> str:
        return super().__str__().replace("Pod", self.member, 1)

    @property
    def key(self) -> str:
        """Unique in a site."""
        return f"{self.kind} {self.name}"

    @property
    def pods(self) -> Pods:
        """Only its name, nodes and volumes."""
        return Pods(name=self.name, nodes=self.nodes, volumes=self.volumes)

    def fails_without(self, count: int) -> bool:
        """Whether it stops when so many members are down."""
        needed = self.members_needed or (len(self.nodes) // 2 + 1 if self.needs_majority else 1)
        return count > 0 and len(self.nodes) - count < needed


class Need(Fact):
    """The parts of a Service or a workload that is not among the site's own parts.

    With `clients`, it belongs to a registry from which the new Pods of these workloads pull an image.
    """

    name: str
    parts: tuple[Part, ...]
    clients: tuple[str, ...] = ()
    is_certain: bool = False


class Question(Fact):
    """A doubt that the owner settles by an `annotation` of `NAMESPACE/KIND/NAME`; `value` is haproof's guess."""

    target: str
    annotation: str
    value: str
    instruction: str


class Danger(StrEnum):
    """Why a fault could do lasting harm."""

    DATA = "data"  # they do not outlast their Pod
    DEGRADED = "degraded"  # a store lacks a member already
    RUNNER = "runner"  # haproof would go down with the machine
    UNSEEN = "unseen"  # the health of a store cannot be read


class Eviction(Fact):
    """When a Pod is evicted: `toleration_s` after its node is NotReady, or never; and whether by a drain."""

    toleration_s: float | None
    is_drained: bool = True


class Risk(Fact):
    """A danger to the object `name`, from a fault of one of `machines`; without them, of any machine.

    With `eviction`, only that or a patch does the harm.
    """

    danger: Danger
    name: str
    text: str
    machines: tuple[str, ...] = ()
    eviction: Eviction | None = None

    @classmethod
    def unseen(cls, name: str, reason: str) -> "Risk":
        """Of a store that may be degraded."""
        return cls(danger=Danger.UNSEEN, name=name, text=f"the health of {name} ({reason})")

    @property
    def key(self) -> str:
        """Its name in `chaos.accepted_risks`."""
        return f"{self.danger}:{self.name}"

    def concerns(self, machines: Collection[str]) -> bool:
        """Whether a fault of these machines runs this risk."""
        return not self.machines or bool({*self.machines} & {*machines})


class SiteFacts(Fact, Versioned):
    """`identity` is the UID of the namespace kube-system, and `api_node` the node whose address the kubeconfig has.

    `database_host` is empty if the Pods do not show it; `database` has the Pods behind it, if it is in the cluster.
    `toleration_s`: how long the site's Pods stay on a node that is down. `unready`: workloads that lacked Pods.
    `unread` has the resources that could not be read, each with the reason. Proxmox HA restarts the machines
    in `managed` when their host is lost. `context` and `server` say how the cluster was reached.
    `down` has the nodes that are not Ready. The `scheduler` is not stored.
    """

    model_config = ConfigDict(arbitrary_types_allowed=True)

    identity: str
    distribution: str
    version: str
    api_node: str
    machines: tuple[SiteMachine, ...]
    workload: Pods
    replicas: int
    image: str
    database_host: str
    database: Pods | None
    dns: Pods
    node_grace_s: float
    toleration_s: float
    unready: tuple[str, ...] = ()
    hypervisor_node: str = ""
    api_is_local: bool = False
    shared_volumes: tuple[str, ...] = ()  # as the file declares them
    cordoned: tuple[str, ...] = ()
    parts: tuple[Part, ...] = ()
    risks: tuple[Risk, ...] = ()
    unexamined: tuple[str, ...] = ()
    unread: tuple[tuple[str, str], ...] = ()
    timers: ClusterTimers = ClusterTimers()
    managed: tuple[str, ...] = ()
    pitfalls: tuple[Remedy, ...] = ()
    context: str = ""
    server: str = ""
    is_wordpress: bool = True
    wordpress_volumes: tuple[str, ...] = ()  # its replicas share them safely
    needs_dns: bool = True
    talos_minor: int = 0
    announcements: tuple[Announcement, ...] = ()
    unknowns: tuple[Unknown, ...] = ()
    possible_needs: tuple[Need, ...] = ()
    registries: tuple[Need, ...] = ()
    questions: tuple[Question, ...] = ()
    down: tuple[str, ...] = ()
    scheduler: SkipValidation[Scheduler] | None = Field(None, exclude=True, repr=False)

    @model_validator(mode="before")
    @classmethod
    def _add_parts(cls, values: Any) -> Any:
        """Earlier versions stored only the workload, the database and DNS."""
        if not isinstance(values, dict) or "parts" in values or "workload" not in values:
            return values
        kinds = (PartKind.WORKLOAD, PartKind.DATABASE, PartKind.DNS)
        parts = [Part(kind=kind, **dict(pods)) for kind in kinds if (pods := values.get(kind.lower()))]
        if not values.get("database") and (host := values.get("database_host")):
            parts.append(Part(kind=PartKind.DATABASE, name=host, address=host))
        served = [volume for part in parts for volume in part.volumes if volume.server]
        parts += [Part(kind=PartKind.STORAGE, name=one.name, address=one.server, volumes=(one,)) for one in served]
        unknown = "an earlier version has read this site; run `haproof heal`, and repeat the command"
        return values | {"parts": [part.model_copy(update={"unknown": unknown}) for part in parts]}

    @property
    def control_planes(self) -> list[SiteMachine]:
        """The control-plane nodes; none if a provider runs the control plane."""
        return [machine for machine in self.machines if machine.role == Role.CONTROL_PLANE]

    @property
    def origin(self) -> str:
        """The context and the server, for a message."""
        return " at ".join(filter(None, (self.context, self.server))) or "not recorded"

    def pin_context(self, site: ExistingSite) -> ExistingSite:
        """The site with the context of these facts, whatever the kubeconfig's current one is by now."""
        return site.model_copy(update={"context": site.context or self.context or None})

    def find_machine(self, host: str) -> SiteMachine | None:
        """The machine with this name or address."""
        if not host:
            return None
        return next((m for m in self.machines if host in (m.name, *map(str, m.addresses.values()))), None)

    def list_lost_parts(self, machines: Collection[str]) -> list[Part]:
        """The vital parts that stop when these machines are down together."""

        def is_lost(part: Part) -> bool:
            server = self.find_machine(part.address)
            return server.name in machines if server else part.fails_without(sum(one in machines for one in part.nodes))

        return [part for part in self.parts if part.is_vital and is_lost(part)]

    def loses_data(self, workload: str) -> bool:
        """Whether the Pods of `NAMESPACE/KIND/NAME` have data that a restart, as by any patch, would delete."""
        return any(one.danger is Danger.DATA and one.name.split("/") == workload.split("/")[::2] for one in self.risks)

    def list_stores(self, kind: PartKind) -> list[Part]:
        """The parts of this kind, and all storage under them."""
        stores = [part for part in self.parts if part.kind is kind]
        storage = [part for part in self.parts if part.kind is PartKind.STORAGE]
        for store in stores:
            stores += [part for part in storage if part.key in store.needs and part not in stores]
        return stores
