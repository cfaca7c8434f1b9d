"""A move between the file server and a NAS, on a model: killed after each step, and continued or undone."""

from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import count
from types import SimpleNamespace
from unittest import mock

import pytest

from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.nas import client, move
from provisioning.nas.place import Place
from provisioning.target.survey import Survey, parse

ON_NAS = load_environment(find_environment("nas"))
ON_SERVER = load_environment(find_environment("cluster"))
ON_OTHER_NAS = ON_NAS.model_copy(update={"nfs": ON_NAS.nfs.model_copy(update={"path": "/volume1/web"})})
OWN, SERVER = Place.of_file_server(ON_SERVER), ON_SERVER.with_role(Role.NFS)[0]


class Killed(BaseException):
    pass


@dataclass
class Site:
    """`steps_left` changes are made before the build dies. The change named `failing` raises ActionFailed."""

    volume: Place | None
    files: dict = field(default_factory=dict)
    has_claim: bool = True
    replicas: int = 3
    mounted: Place | None = None
    serves: bool = True
    record: str = ""
    uploads: set = field(default_factory=set)
    steps_left: int = -1
    failing: str = ""

    @classmethod
    def at(cls, environment):
        place = Place.choose_new(environment)
        on_nas = place.is_on_nas
        site = cls(place, {place: set()}, mounted=place if on_nas else None, serves=not on_nas)
        site.upload()
        return site

    @property
    def is_up(self):
        return bool(self.replicas and self.volume and self.has_claim and (self.volume.is_on_nas or self.serves))

    def upload(self):
        if self.is_up:
            self.uploads.add(name := len(self.uploads))
            self.files[self.volume].add(name)

    def change(self, name="", **values):
        if name and name == self.failing:
            raise ActionFailed(f"{name} has failed")
        vars(self).update(values)
        self.upload()
        self.steps_left -= 1
        if self.steps_left == 0:
            raise Killed

    def back_up(self):
        assert self.is_up, "a move that has stopped the site must not wait for a backup"
        self.change("backup")

    def read_disk(self):
        nas = f"nas\t{self.mounted.row}\n" if self.mounted else ""
        return parse(f"{self.record}{nas}export\t{OWN.path}\n")

    def create_copy(self, _, origin, destination):
        def copy(name):
            self.files[destination] = set(self.files[origin])
            self.change(name)
            return "1 1"

        return SimpleNamespace(
            origin=origin,
            require_site=lambda: None,
            empty_destination=lambda _: self.change(files=self.files | {destination: set()}),
            copy_live_site=lambda: copy("copy"),
            finish=lambda _: copy("finish"),
        )

    def create_folder(self, _, place):
        return SimpleNamespace(
            create=lambda: self.change(files={place: set()} | self.files),
            test=lambda: self.change("test"),
            discard=lambda: self.files.pop(place),
        )

    def delete_volume(self, _):
        assert not (self.replicas and self.volume and self.has_claim), "a claim in use is not deleted"
        self.change(has_claim=False)
        self.change(volume=None)

    def create_volume(self, _, place):
        assert self.volume in (None, place), "the source of a volume cannot change"
        self.change(volume=place)
        self.change(has_claim=True)

    def create_action(self, environment, patches):
        def refresh(*_):
            survey.contents[SERVER] = self.read_disk()

        def write_record(_, value):
            self.change(record=value.rows if value else "")
            refresh()

        def run(_, script):
            self.change(serves=self.serves and script != client.STOP_SERVER)

        survey = Survey(environment, None, SimpleNamespace(check=run))
        survey.read = survey.refresh = refresh
        replacements = {
            "read_place": lambda _: self.volume,
            "write_record": write_record,
            "FileCopy": self.create_copy,
            "NasFolder": self.create_folder,
            "Precaution": lambda _: SimpleNamespace(plan=list, back_up=self.back_up),
            "volume.require_no_other_users": lambda _: None,
            "volume.scale": lambda _, replicas: self.change(replicas=replicas),
            "volume.stop_replicas": lambda _: self.change(replicas=0),
            "volume.delete_volume": self.delete_volume,
            "volume.create_volume": self.create_volume,
            "client.is_client": lambda _, __, place: self.mounted == place,
            "client.become_client": lambda _, __, place: self.change(mounted=place, serves=False),
            "client.leave_nas": lambda *_: self.change(mounted=None),
        }
        for name, replacement in replacements.items():
            patches.enter_context(mock.patch(f"{move.__name__}.{name}", replacement))
        prepared = SimpleNamespace(apply=lambda: self.change(serves=survey.serves_files))
        return move.FilesPlaced(survey, SimpleNamespace(exists=lambda: True), prepared)

    def build(self, environment, steps=-1):
        """Returns the plan."""
        self.steps_left = steps
        with ExitStack() as patches:
            action = self.create_action(environment, patches)
            if lines := action.pending():
                action.apply()
        return lines

    def assert_is_at(self, environment):
        assert self.is_up
        assert self.volume.is_declared(environment)
        assert self.files[self.volume] == self.uploads
        assert self.mounted == (self.volume if environment.nfs.server else None)
        assert self.build(environment) == []


@pytest.mark.parametrize("is_undone", [False, True], ids=["continued", "undone"])
@pytest.mark.parametrize(
    ("before", "after"),
    [(ON_SERVER, ON_NAS), (ON_NAS, ON_SERVER), (ON_NAS, ON_OTHER_NAS)],
    ids=["to the NAS", "back", "to another NAS"],
)
def test_no_upload_is_lost_wherever_a_move_is_killed(before, after, is_undone):
    for steps in count(1):
        site = Site.at(before)
        with suppress(Killed):
            site.build(after, steps)
            break
        site.upload()
        site.build(before if is_undone else after)
        site.assert_is_at(before if is_undone else after)
    assert steps > 12
    site.assert_is_at(after)


def test_only_the_stop_of_the_site_needs_consent():
    (step,) = (line for line in Site.at(ON_SERVER).build(ON_NAS) if isinstance(line, Interruption))
    assert step.endswith("start it from the NAS; only cached pages for about 60 s")


@pytest.mark.parametrize("failing", ["test", "copy", "finish"])
def test_site_runs_from_its_old_place_after_an_error(failing):
    site = Site.at(ON_SERVER)
    site.failing = failing
    with pytest.raises(ActionFailed, match=f"{failing} has failed"):
        site.build(ON_NAS)
    assert (site.is_up, site.volume, len(site.files)) == (True, OWN, 1 if failing == "test" else 2)
    site.failing = ""
    site.build(ON_NAS)
    site.assert_is_at(ON_NAS)
    assert len(site.files) == 2


def test_file_server_from_an_old_backup_does_not_bring_its_files_back():
    site = Site.at(ON_SERVER)
    site.build(ON_NAS)
    place, site.mounted, site.serves = site.volume, None, True
    site.build(ON_NAS)
    site.assert_is_at(ON_NAS)
    assert site.volume == place


def test_deleted_volume_is_created_for_the_same_folder():
    site = Site.at(ON_NAS)
    place, site.volume, site.has_claim = site.volume, None, False
    site.build(ON_NAS)
    site.assert_is_at(ON_NAS)
    assert site.volume == place


@pytest.mark.parametrize(("before", "after"), [(ON_SERVER, ON_NAS), (ON_NAS, ON_SERVER)], ids=["to the NAS", "back"])
def test_nothing_moves_if_the_backup_fails(before, after):
    site = Site.at(before)
    site.failing = "backup"
    with pytest.raises(ActionFailed, match="backup has failed"):
        site.build(after)
    assert (site.record, len(site.files)) == ("", 1)
