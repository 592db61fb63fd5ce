"""One sentence for each thing that a person did, from the logs of a space. For the page and ``cv log``. Pure."""

import re
from collections import defaultdict
from collections.abc import Sequence
from os.path import commonpath
from typing import Final, NamedTuple

from cloudverge_client.account.answers import LogEntry
from cloudverge_client.words.filesteps import TOGETHER_S, Step, steps_of
from cloudverge_client.words.reach import UPLOADS
from cloudverge_client.words.rightsentences import AS_LOGGED, Naming, sentence_of, subjects_in, until_in
from cloudverge_client.words.units import seconds_of, show_when
from cloudverge_protocol.ids import ID_MAX

_TOKEN: Final = re.compile(r"(\S+) \(token: (.*)\)", re.DOTALL)
_ALTERNATING: Final = {"added", "changed", "adjusted"}  # as in a copy over an older one
# The words before the object, and the word before the folder of several objects.
_VERBS: Final = {
    "added": ("added", "to"),
    "deleted": ("deleted", "from"),
    "adjusted": ("changed the properties of", "in"),
    "moved": ("moved", "to"),
    "moved in": ("added", "to"),
    "moved out": ("moved", "from"),
}


class Sentence(NamedTuple):
    """``name``: the part that stands for a file or folder, which is ``ino`` if that is not 0.

    ``at``: when it began, so that ``cv undo --since`` includes all of it. ``paths``: of several files and folders.
    ``until``: a time before ``end``, which each reader sees in their own time zone.
    """

    at: float
    device: str
    verb: str
    start: str
    name: str = ""
    end: str = ""
    ino: int = 0
    paths: tuple[str, ...] = ()
    until: float | None = None

    @property
    def text(self) -> str:
        """The whole sentence."""
        return self.start + self.name + show_when(self.until) + self.end


def sentences_of(
    files: Sequence[LogEntry], rights: Sequence[LogEntry], naming: Naming = AS_LOGGED
) -> list[Sentence]:
    """The sentences for the entries of both logs. All are the newest first."""
    devices = defaultdict[tuple[str, str], list[LogEntry]](list)
    for entry in reversed(files):
        devices[entry.user, entry.device].append(entry)
    found, turns = [], _turns(files)
    for entries in devices.values():
        cuts = [each.seq for each in entries if each.is_cut]
        steps = steps_of(entries)
        after_cuts = {next((each.entry.seq for each in steps if each.entry.seq >= cut), 0) for cut in cuts}
        found += [
            _of_group(group, any(each.entry.seq in after_cuts for each in group), naming)
            for group in _grouped(steps, turns, after_cuts)
        ]
    subjects = subjects_in(rights, naming)
    found += [_of_right(each, sentence_of(each, subjects, naming)) for each in reversed(rights)]
    return sorted(found, key=lambda each: each.at)[::-1]


def _of_right(entry: LogEntry, text: str) -> Sentence:
    whole, until = Sentence(seconds_of(entry.at) or 0.0, entry.device, "shared", text), until_in(entry)
    if (until_s := seconds_of(until.replace(" UTC", "Z"))) is None:
        return whole
    start, _, end = text.rpartition(until)
    return whole._replace(start=start, until=until_s, end=end)


def _kind(step: Step) -> str:
    return "added" if step.verb == "saved" else step.verb


def _turns(files: Sequence[LogEntry]) -> dict[int, int]:
    """For each entry, the next one of another device with the same path. A sentence across it hides who was last."""
    found, newer = dict[int, int](), dict[str, LogEntry]()
    for entry in files:
        other = newer.get(entry.path, entry)
        is_own = (other.user, other.device) == (entry.user, entry.device)
        found[entry.seq], newer[entry.path] = found.get(other.seq, ID_MAX) if is_own else other.seq, entry
    return found


def _grouped(steps: Sequence[Step], turns: dict[int, int], after_cuts: set[int]) -> list[list[Step]]:
    groups, growing = list[list[Step]](), dict[str, list[Step]]()
    end = ID_MAX
    for step in steps:
        # What precedes the gap in a large deletion is another one. In a large copy, it is the new folder.
        if step.entry.seq > end or (step.verb == "deleted" and step.entry.seq in after_cuts):
            growing, end = {}, ID_MAX
        kind, end = _kind(step), min(end, turns[step.entry.seq])
        growing = {key: each for key, each in growing.items() if key == kind or {key, kind} <= _ALTERNATING}
        if kind not in growing or not _continues(growing[kind][-1], step):
            growing[kind] = []
            groups.append(growing[kind])
        growing[kind].append(step)
    return groups


def _continues(last: Step, step: Step) -> bool:
    if step.source and (
        step.source == last.path or (step.verb == "moved" and _folder([last]) != _folder([step]))
    ):
        return False
    return step.first_s - last.last_s <= TOGETHER_S


def _folder(steps: Sequence[Step]) -> str:
    """The deepest folder that contains all."""
    return commonpath([each.path.strip("/").rpartition("/")[0] for each in steps])


def _of_group(group: Sequence[Step], is_cut: bool, naming: Naming) -> Sentence:
    steps = list({each.path: each for each in group}.values())
    top = min(steps, key=lambda each: len(each.path))
    rest = [each for each in steps if each is not top]
    verb, before_folder = _VERBS.get(_kind(top), (top.verb, "in"))
    ino = top.entry.ino
    if not rest:
        verb, name, end = _of_one(top, verb)
    elif top.is_folder and all(each.path.startswith(f"{top.path}/") for each in rest):
        verb, name, end = f"{verb} the folder", top.path, f" with {_counted(rest, is_cut)}"
    else:
        folder = _folder(steps) or ("the top folder" if top.verb == "moved" else "")
        name, end, ino = _counted(steps, is_cut), f" {before_folder} {folder}" if folder else "", 0
    if top.verb == "moved out":
        end += " out of the shared folder"
    elif top.verb == "purged":
        end += " from the trash and the history"
    who, device = naming.person(top.entry.user, top.entry) or "The server", top.entry.device
    if (token := _TOKEN.fullmatch(top.entry.user)) and token[2] == UPLOADS:
        who, device, verb = "Someone", "", verb.replace("added", "uploaded")
        end += f" through {naming.person(token[1], top.entry)}'s link"
    elif token:
        who = f"{naming.person(token[1], top.entry)}'s machine token {token[2]}"
    paths = tuple(each.path for each in steps) if rest else ()
    at_s = min(each.first_s for each in group)
    return Sentence(at_s, device, _kind(top), f"{who} {verb} ", name, f"{end}.", ino, paths)


def _of_one(step: Step, verb: str) -> tuple[str, str, str]:
    folder, _, name = step.path.rpartition("/")
    match step.verb:
        case "renamed":
            return f"renamed {step.source} to", name, ""
        case "moved" if step.source.rpartition("/")[2] == name:
            return verb, step.source, f" to {folder or 'the top folder'}"
        case "moved":
            return f"moved {step.source} to", step.path, ""
        case "replaced" if step.source:
            return verb, step.path, f" with {step.source}"
        case "saved":
            return "saved", step.path, ""
    return f"{verb} the folder" if step.is_folder else verb, step.path or "the top folder", ""


def _counted(steps: Sequence[Step], is_cut: bool) -> str:
    folders = sum(each.is_folder for each in steps)
    # The other lines of the log do not say whether they are about a folder.
    noun = "file" if _kind(steps[0]) in ("added", "changed", "deleted", "restored") else "item"
    counts = ((len(steps) - folders, noun), (folders, "folder"))
    return "at least " * is_cut + " and ".join(f"{n:,} {word}{'s' * (n != 1)}" for n, word in counts if n)
