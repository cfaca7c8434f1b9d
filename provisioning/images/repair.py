"""The action that repairs images whose files a power cut has emptied. Another pull would leave them as they are."""

import logging
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from common.parallel import in_parallel
from environments.model import Machine
from provisioning.target.survey import Survey

LOG = logging.getLogger(__name__)
PROGRAM = Path(__file__).with_name("layers.py")
TIMEOUT_S = 900


@dataclass(frozen=True)
class ImagesRepaired:
    """Writes the lost files of images again, on all nodes; running containers stay."""

    survey: Survey
    name: str = "images repaired"

    def _count_damaged(self) -> dict[Machine, int]:
        """The number of damaged layers of each node that has any."""
        survey = self.survey
        survey.read()
        nodes = [
            machine
            for machine in survey.environment.cluster_machines
            if (disk := survey.contents.get(machine)) and disk.first("kubelet version")
        ]

        def count(machine: Machine) -> int:
            result = survey.shell.run(machine, "python3 -", stdin=PROGRAM.read_text("utf-8"), timeout_s=TIMEOUT_S)
            if result.exit_code:  # the build goes on: a later action may repair the cause, such as a full disk
                cause = result.stderr.strip().rpartition("\n")[2]
                LOG.warning("it is unknown whether the images on %s are whole: %s", machine.name, cause)
            return len(result.stdout.split())

        with ThreadPoolExecutor() as pool:
            return {machine: number for machine, number in zip(nodes, pool.map(count, nodes), strict=True) if number}

    def pending(self) -> Sequence[str]:
        """A line for each node with damaged images."""
        return [
            f"repair the images on {node.name}: layers with lost files: {n}"
            for node, n in self._count_damaged().items()
        ]

    def apply(self) -> None:
        """Raises ActionFailed. After its restart, kubelet does not wait minutes before it starts failed containers."""
        script, shell = "python3 - repair && systemctl try-restart kubelet", self.survey.shell
        in_parallel(
            list(self._count_damaged()),
            lambda node: shell.check(node, script, stdin=PROGRAM.read_text("utf-8"), timeout_s=TIMEOUT_S),
        )
