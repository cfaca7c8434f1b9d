"""The action that brings the site's files to the place that the file declares.

The site's volume says where they are. Until it is replaced, the old place is the site; from then on, only the new one.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from kubernetes.client.exceptions import ApiException

from clients.kubernetes import Cluster
from common.errors import ActionFailed
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.action import Action, Interruption, Remark
from provisioning.actions.site import read_place
from provisioning.backup.precaution import Precaution
from provisioning.backup.settings import DONE, UNIT
from provisioning.nas import client, volume
from provisioning.nas.copying import FileCopy
from provisioning.nas.folder import NasFolder
from provisioning.nas.place import Place
from provisioning.nas.record import Move, Stage, write_record
from provisioning.target.survey import Contents, Survey

LOG = logging.getLogger(__name__)
OUTAGE_S = 60
HAS_TIMER = f"test -e /etc/systemd/system/{UNIT}.timer"
# Without DONE, the build ends with a backup of the new place.
PAUSE_BACKUPS = (
    f"! {HAS_TIMER} || {{ systemctl disable -q --now {UNIT}.timer && systemctl stop {UNIT} && rm -f {DONE}; }}"
)
RESUME_BACKUPS = f"! {HAS_TIMER} || test ! -e /etc/{UNIT} || systemctl enable -q --now {UNIT}.timer"


@dataclass(frozen=True)
class FilesPlaced:
    """Creates the folder of a new site on the NAS, or moves a site's files; `prepared` starts the NFS server."""

    survey: Survey
    cluster: Cluster
    prepared: Action
    name: str = "files placed"

    @property
    def _environment(self) -> Environment:
        return self.survey.environment

    @property
    def _server(self) -> Machine:
        return self._environment.with_role(Role.NFS)[0]

    @property
    def _disk(self) -> Contents:
        return self.survey.contents.get(self._server, Contents({}))

    def _locate(self) -> tuple[Place | None, Move | None]:
        """Where the files are, or None for a new site; and the move that is under way."""
        self.survey.read()
        move = Move.read(self._disk)
        if self.cluster.exists() and (place := read_place(self.cluster)):
            return place.follow(self._environment), move
        if move:
            place = move.destination if move.stage is Stage.VERIFIED else move.origin
        else:
            place = Place.parse(next(iter(self._disk.all("nas") or self.survey.recorded("files")), ""))
            if not place and (self._disk.first("export") or not self._environment.nfs.server):
                place = Place.of_file_server(self._environment)
        return place and place.follow(self._environment), move

    def _continues(self, place: Place | None, move: Move) -> bool:
        return move.origin == place and move.destination.is_declared(self._environment)

    def _is_settled(self, place: Place) -> bool:
        """Whether the volume and the file server use this place."""
        if not place.is_on_nas:
            return not self._disk.first("nas")
        has_volume = self.cluster.exists() and read_place(self.cluster)
        is_read = self._server in self.survey.contents
        return bool(has_volume) and is_read and client.is_client(self.survey.shell, self._server, place)

    def pending(self) -> Sequence[str]:
        """The rest of an interrupted move, a new move, or the repair of the file server's mount."""
        (place, move), lines = self._locate(), []
        if move and self._continues(place, move):
            if move.has_stopped_site:
                return [f"finish the move of the site's files to {move.destination}; the site is down until then"]
        elif move and place == move.destination:
            lines.append(f"finish the move of the site's files to {place}")
        elif move:
            lines.append(f"give up the move of the site's files; what was copied to {move.destination} stays there")
        elif place and place.is_declared(self._environment) and not self._is_settled(place):
            lines.append(f"let the volume and {self._server.name} use {place}")
        if place and place.is_declared(self._environment):
            return lines
        steps = self._describe_move(place)
        return [*lines, *(Precaution(self.survey).plan(steps) if self._has_files(place) else steps)]

    def _has_files(self, origin: Place | None) -> bool:
        """Whether there is a site to back up before a move."""
        return origin is not None and self._server.name not in self.survey.given_up

    def _describe_move(self, origin: Place | None) -> list[str]:
        nfs = self._environment.nfs
        lines = [f"create a folder in {nfs.server}:{nfs.path}, and test it from all workers"] if nfs.server else []
        if origin is None:
            return lines
        if not nfs.server:
            lines.append(Remark(f"move old files in {nfs.export} on {self._server.name} to {nfs.export}-before-DATE"))
        where = "the NAS" if nfs.server else self._server.name
        effect = "only cached pages" if self._environment.page_cache else "no site"
        return [
            *lines,
            f"copy the site's files to {where}, while the site runs",
            Interruption(f"stop the site, copy the last changes, and start it from {where}", effect, OUTAGE_S),
            Remark(f"keep the old files in {origin}"),
        ]

    def apply(self) -> None:
        """Raises ActionFailed and ApiException."""
        place, move = self._locate()
        if move and not self._continues(place, move):
            self._settle(place, move)
            move = None
        elif not move and place and place.is_declared(self._environment):
            if place.is_on_nas:
                NasFolder(self.survey.shell, place).test()  # the version of NFS may be new
            self._settle(place, None)
        if move or not (place and place.is_declared(self._environment)):
            if self._has_files(place) and not (move and move.has_stopped_site):
                Precaution(self.survey).back_up()
            self._move(move or self._record(Move(place, Place.choose_new(self._environment))))

    def _record(self, move: Move, stage: Stage = Stage.BEGUN) -> Move:
        move = replace(move, stage=stage, destination=move.destination.follow(self._environment))
        write_record(self.survey, move)
        return move

    def _move(self, move: Move) -> None:
        if move.stage is Stage.BEGUN:
            self._prepare(move)
            move = self._record(move, Stage.PREPARED)
        if move.origin:
            copy = FileCopy(self.survey.shell, move.origin, move.destination.follow(self._environment))
            if not move.has_stopped_site:
                since = copy.copy_live_site()
                volume.require_no_other_users(self.cluster)
                move = self._record(replace(move, since=since), Stage.STOPPED)
            self._copy_stopped_site(move, copy)
        move = self._record(move, Stage.VERIFIED)
        volume.delete_volume(self.cluster)
        self._settle(move.destination, move)

    def _prepare(self, move: Move) -> None:
        """Make the destination fit and empty. After an error, nothing is left of the move."""
        shell, destination = self.survey.shell, move.destination.follow(self._environment)
        copy = FileCopy(shell, move.origin, destination) if move.origin else None
        folder = NasFolder(shell, destination) if destination.is_on_nas else None
        try:
            volume.require_no_other_users(self.cluster)
            if copy and self.survey.site and self._server.name not in self.survey.given_up:
                copy.require_site()
            if folder:
                folder.create()
                folder.test()
            elif copy:
                copy.empty_destination(f"{destination.path}-before-{move.began}")
        except ActionFailed:
            if folder:
                folder.discard()
            with suppress(ActionFailed):
                write_record(self.survey, None)
            raise

    def _copy_stopped_site(self, move: Move, copy: FileCopy) -> None:
        """After an error, the site runs from its old place again."""
        try:
            self.survey.shell.check(self._server, PAUSE_BACKUPS)
            volume.stop_replicas(self.cluster)
            self.survey.shell.check(self._server, client.STOP_SERVER)  # for the clients in nfs.clients
            copy.finish(move.since)
        except (ActionFailed, ApiException):
            try:
                self._settle(copy.origin, move)
                self._record(move, Stage.PREPARED)
            except (ActionFailed, ApiException) as error:
                LOG.warning("the site did not start again from %s: %s", copy.origin, error)
            raise

    def _settle(self, place: Place | None, move: Move | None) -> None:
        """Let the volume, the replicas and the file server use `place`, and end the move."""
        shell, cluster = self.survey.shell, self.cluster
        if place:
            if move and move.stage is Stage.VERIFIED and place == move.origin:  # the claim may be half deleted
                volume.stop_replicas(cluster)
                volume.delete_volume(cluster)
            volume.create_volume(cluster, place)
            if not place.is_on_nas:
                client.leave_nas(shell, self._server)
                self.survey.refresh([self._server])
                self.prepared.apply()
            if move and move.has_stopped_site:
                volume.scale(cluster, self._environment.wordpress.replicas)
            if place.is_on_nas and not client.is_client(shell, self._server, place):
                client.become_client(shell, self._server, place)
            if move and place == move.origin:
                shell.check(self._server, RESUME_BACKUPS)
        write_record(self.survey, None)
