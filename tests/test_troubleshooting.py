"""Each problem that ``cv status`` can name has an entry in docs/TROUBLESHOOTING.md.

A *feed* is an expression that the source adds to a list of problems. ``FEEDS`` says where its texts are written, so
a new feed fails until it is listed, and a new text in a listed place fails until the page quotes it.
"""

import ast
import functools
import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGE = ROOT / "docs" / "TROUBLESHOOTING.md"
# A place is PACKAGE/MODULE:NAME, for a function, or for all assignments to that name. Without NAME, it is the module.
# The function around a feed is always read.
OF_THE_COMMAND = """
    cli/commands/verdict: cli/commands/localcluster: cli/commands/status:status_of
    client/words/protection:backup_state mount/process/statefolders:in_words mount/process/controlclient:OTHER_VERSION
"""
FEEDS = {
    "*self._troubles.notes": "client/filedata/upload/spill:",
    "self._spill_trouble.reason": "client/filedata/upload/spill:",
    "*self.shelf.dropped.problems()": "client/filedata/upload/droppedlist:problems",
    "*self.aside.open_reasons()": "client/journal/refused:open_reasons,_reason,reasons,reason,lost",
    "shipping": "client/journal/sender:trouble",
    "self.writer.trouble": "client/metadata/databasewriter:trouble",
    "self.ledger.journal.trouble.reason": "client/journal/segments:",
    "OUTDATED if self.changes.is_outdated else ''": "client/space/vfs:OUTDATED",
    "*space.failures": "client/space/openspace:_stop_changes",
    "place": "mount/process/statefolders:unsafe_place",
    "ended": "client/space/revoked:headline,reason client/space/openspace:headline",
    "space.vfs.disk.trouble": "client/localdisk:trouble",
    "space.stalls.reason": "client/space/stalls:reason",
    "*self._unreadable()": "mount/process/servedspace:_unreadable",
    "*(space.on_device.troubles() if space.on_device else ())": (
        "client/space/ondevice:troubles client/pins/pinlist:trouble"
    ),
    "*saved_instead(space.folder.path)": "client/space/salvage:saved_instead",
    "*saved_before_following(space.folder.path)": "client/space/salvage:saved_before_following",
    "*copies": "client/space/salvage:saved_before_following",
    "space.room.trouble if space.room else ''": "client/space/startingroom:trouble",
    "*saved": "client/space/salvage:saved_instead",
    "*(why for _, why in self._waiting.values())": "mount/process/shares/allshares:why",
    "*ended": "mount/process/returnedshares:_ended",
    "self._trouble": "mount/process/returnedshares:_trouble",
    "self._ended.get(PARTIAL, '')": "mount/process/returnedshares:_partial",
    "session.trouble": "client/servers/session:trouble",
    "session.contact.shortage": "client/servers/contact:shortage",
    "_away(session.contact, pending)": "mount/process/statusreport:_away",
    "await rollback_problem(connection)": "metaserver/database/witnesses:rollback_problem",
    "await failover_problem(connection)": "metaserver/database/failovers:failover_problem",
    "await differing_problem(cluster.database)": "metaserver/upkeep/checks/comparing:differing_problem",
    "cluster.disk.refusal('files or accounts').message": "protocol/fulldisk:FULL",
    "await low_disks_problem(cluster.database, cluster.servers, viewer)": (
        "metaserver/upkeep/history/sizenotices:low_disks_problem"
    ),
    "await lost_files_problems(cluster.database, paths, claims)": (
        "metaserver/upkeep/repairs/lostfiles:lost_files_problems"
    ),
    "quota_problem(use, viewer)": "metaserver/access/historynotices:quota_problem protocol/fulldisk:HISTORY_FULL",
    "NO_TARGET": "metaserver/api/peopleroutes:NO_TARGET",
    "*_servers_down(folder, report)": "host/datadisks:missing_in_words",
    **dict.fromkeys(["*_health(folder, endpoints, told)", "*_daily_backup(folder)"], ""),
    **dict.fromkeys(["*found", "stalled", "*texts", "waiting", "*damage"], ""),
}
NO_PROBLEMS = {  # other texts in the same places
    "all is well",
    "everything is uploaded",
    "downloading for pins",
    "nothing is mounted",
    "the cluster in",
    "this space was closed",
    "see below",
    "bytes were written",
}


@functools.cache
def feeds() -> list[tuple[ast.expr, ast.AST]]:
    """Each with the function that it is in."""
    paths = [path for top in ("client", "mount", "cli", "metaserver") for path in (ROOT / top).rglob("*.py")]
    paths.remove(ROOT / "client/cloudverge_client/status.py")  # it defines them
    sources = [
        text for path in paths if re.search(r'ProblemKind|"problems"|problems = ', text := path.read_text())
    ]
    found = {
        feed: function  # inner functions come later
        for source in sources
        for function in ast.walk(ast.parse(source))
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for node in ast.walk(function)
        for feed in added_by(node)
    }
    return list(found.items())


def added_by(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.Call(ast.Name("problems" | "Problem"), [kind, *texts]) if not isinstance(kind, ast.Constant):
            return texts
        case ast.Call(ast.Attribute(target, "append" | "extend"), texts) if "problems" in ast.unparse(target):
            return texts
        case ast.Assign([ast.Name("problems")], ast.List(texts)):
            return texts
    return []


def code_at(place: str) -> list[ast.AST]:
    top, module, names = re.fullmatch(r"(\w+)/(.+):(.*)", place).groups()
    tree = ast.parse((ROOT / top / f"cloudverge_{top}" / f"{module}.py").read_text())
    if not names:
        return [tree]
    found = {name: [node for node in ast.walk(tree) if name in names_of(node)] for name in names.split(",")}
    assert all(found.values()), f"{place} has moved"
    return [node for nodes in found.values() for node in nodes]


def names_of(node: ast.AST) -> list[str]:
    match node:
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
            return [name]
        case ast.Assign([target, *_]) | ast.AnnAssign(target):
            return re.findall(r"\w+", ast.unparse(target))
    return []


def phrases(node: ast.AST) -> set[str]:
    """Of each text, the first run of three or more words, or else of two. Docstrings and logs do not count."""
    match node:
        case ast.Expr(ast.Constant()) | ast.Call(ast.Attribute(ast.Name("log" | "_log"))):
            return set()
        case ast.JoinedStr(parts):
            text = "|".join(part.value for part in parts if isinstance(part, ast.Constant))
        case ast.Constant(str(text)):
            pass
        case _:
            return {phrase for child in ast.iter_child_nodes(node) for phrase in phrases(child)}
    runs = re.findall(r"[\w'-]+(?: [\w'-]+)+", text)
    return set(([run for run in runs if run.count(" ") > 1] or runs)[:1])


def without_entry(code: list[ast.AST]) -> set[str]:
    quoted = "\n".join(re.findall(r"^(?:###|>) .*", PAGE.read_text(), re.MULTILINE))
    return {phrase for node in code for phrase in phrases(node) if phrase not in quoted}


def test_every_source_of_problems_is_known():
    written_in_place = ast.JoinedStr | ast.Constant
    found = {
        ast.unparse(feed)
        for feed, _ in feeds()
        if not isinstance(getattr(feed, "elt", feed), written_in_place)
    }
    assert found == FEEDS.keys(), "say in FEEDS where the texts are written"


def test_every_problem_of_cv_status_has_an_entry():
    places = " ".join([OF_THE_COMMAND, *FEEDS.values()]).split()
    code = [node for place in places for node in code_at(place)] + [function for _, function in feeds()]
    missing = sorted(without_entry(code) - NO_PROBLEMS)
    assert not missing, f"quote the message in {PAGE.name}, after ### or >"


def test_a_new_problem_without_an_entry_is_noticed():
    call = ast.parse("problems(ProblemKind.OTHER, f'{disk} is too hot: cool it')", mode="eval").body
    assert without_entry(added_by(call)) == {"is too hot"}
