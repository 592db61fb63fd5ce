"""Keeps moved modules importable under the names that they had in a release.

A released name gives the very module that has the code now, so classes and patches are the same under both names.
"""

import importlib
import importlib.util
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final


def _modules(released: str, today: str, names: str) -> dict[str, str]:
    return {f"{released}.{name}": f"{today}.{name}" for name in names.split()}


# Released name: today's name. The longest matching name counts, and a package stands for all modules in it.
MOVED: Final = {
    **_modules("cloudverge_metaserver.namespace", "cloudverge_protocol", "undolog"),
    **_modules(
        "cloudverge_mount",
        "cloudverge_client",
        "account filedata journal localdisk metadata operations servers",
    ),
    **_modules("cloudverge_mount", "cloudverge_cli", "commands"),
    **_modules("cloudverge_mount.account", "cloudverge_cli.commands", "prompts trust"),
    **_modules("cloudverge_mount.commands", "cloudverge_client.words", "loglines reach units"),
    **_modules(
        "cloudverge_mount.operations", "cloudverge_client.history", "pastfiles restore trashfolder undo"
    ),
    **_modules(
        "cloudverge_mount.operations",
        "cloudverge_client.otherdevices",
        "conflictcopies foreignchanges foreignevents recalls remotechanges sharedlocks",
    ),
    **_modules("cloudverge_mount.operations", "cloudverge_client.space", "startup vfs"),
    **_modules(
        "cloudverge_mount.process",
        "cloudverge_client.space",
        "cachefolder memory openspace pastrequests revoked salvage",
    ),
    **_modules("cloudverge_mount.process", "cloudverge_client.words", "pendingwork"),
    **_modules("cloudverge_cli.nautilus", "cloudverge_cli.desktop", "actions marks"),
    "cloudverge_client.filedata.background": "cloudverge_client.tasks",
    "cloudverge_mount.filedata.background": "cloudverge_client.tasks",
    "cloudverge_client.filedata.download.subtreecache": "cloudverge_client.filedata.download.memorycache",
    "cloudverge_mount.filedata.download.subtreecache": "cloudverge_client.filedata.download.memorycache",
    "cloudverge_client.filedata.download.subtreereader": "cloudverge_client.filedata.download.reader",
    "cloudverge_mount.filedata.download.subtreereader": "cloudverge_client.filedata.download.reader",
    "cloudverge_mount.journal.barriers": "cloudverge_client.operations.context",
    "cloudverge_mount.kernel.filehandlers": "cloudverge_mount.kernel.handlers",
    "cloudverge_mount.metadata.filecache": "cloudverge_client.metadata.cache",
    "cloudverge_mount.operations.leasechecks": "cloudverge_client.operations.context",
    "cloudverge_mount.servers.grantedsession": "cloudverge_client.servers.session",
    "cloudverge_mount.servers.spaceuse": "cloudverge_client.servers.session",
    "cloudverge_metaserver.publiclinks.httpranges": "cloudverge_wire.httpranges",
    "cloudverge_metaserver.publiclinks.cookie": "cloudverge_wire.linkcookie",
    **_modules("cloudverge_chunkserver", "cloudverge_embedded", "join metaservernode nodeuser"),
    "cloudverge_chunkserver.enrolment": "cloudverge_wire.enrolment",
    "cloudverge_chunkserver.nodefolder": "cloudverge_host.nodefolder",
    "cloudverge_chunkserver.sidecar": "cloudverge_protocol.sidecar",
    "cloudverge_embedded.atomicfile": "cloudverge_host.files",
    "cloudverge_embedded.folder": "cloudverge_host.clusterfolder",
    "cloudverge_embedded.locks": "cloudverge_host.locks",
    "cloudverge_client.sharing": "cloudverge_client.otherdevices",
    "cloudverge_offsite.vault": "cloudverge_offsite.encryptedtarget",
    **_modules(
        "cloudverge_metaserver.upkeep",
        "cloudverge_metaserver.upkeep.repairs",
        "repairplan repair openchunks repairwaits salvageplan salvage spreading "
        "damagereports movedcopies filehealth lostfiles serverremoval copycount",
    ),
    **_modules(
        "cloudverge_metaserver.upkeep",
        "cloudverge_metaserver.upkeep.history",
        "thinning purging purgereach roomplan stepcheck exclusive freeable roomsteps makingroom quotashare",
    ),
    **_modules(
        "cloudverge_metaserver.upkeep",
        "cloudverge_metaserver.upkeep.buckets",
        "bucketplan bucketcalls moving returning bucketjob bucketmarks bucketlisting bucketchanges",
    ),
    **_modules(
        "cloudverge_metaserver.upkeep",
        "cloudverge_metaserver.upkeep.checks",
        "inventory comparing consistency fullread",
    ),
    "cloudverge_offsite.ranges": "cloudverge_protocol.ranges",
    "cloudverge_wire.sending": "cloudverge_wire.peer",
    **_modules("cloudverge_web", "cloudverge_client.api", "files treeversions upload"),
}


def name_today(released: str) -> str | None:
    """Where the code of a released module is; None if it has not moved."""
    above = released
    while above and above not in MOVED:
        above = above.rpartition(".")[0]
    return MOVED[above] + released.removeprefix(above) if above else None


class _ReleasedNames:
    """The finder and the loader for them."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        today = name_today(name)
        found = importlib.util.find_spec(today) if today else None
        if found is None:
            return None
        is_package = found.submodule_search_locations is not None
        return ModuleSpec(name, self, loader_state=found.name, is_package=is_package)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        # A package stays an empty one with the released name: its modules can have gone to different places.
        if module.__spec__.submodule_search_locations is None:
            sys.modules[module.__name__] = importlib.import_module(module.__spec__.loader_state)


def keep_released_names() -> None:
    """Each package that has lost modules calls this when it is imported."""
    if not any(isinstance(finder, _ReleasedNames) for finder in sys.meta_path):
        sys.meta_path.append(_ReleasedNames())
