"""Which tests run when. A test is in exactly one tier.

quick   ./dev test --quick, and ./dev test    no server; two minutes on two cores
usual   ./dev test                            real clusters, mounts and a browser; eight minutes with the quick ones
slow    ./dev test --slow                     all others, with a short form of each soak test
soak    ./dev soak                            the long forms

CI runs the first two, and the slow tests that ``landing`` chooses. The names below are beginnings of test ids, after
``tests/``. A new test is quick or usual, unless it is in such a place, or has the mark ``slow`` or ``soak``.
"""

from tests import durations

ALL = ("quick", "usual", "slow", "soak")
SERVERS = {"postgres", "lasting_cluster", "make_cluster"}  # fixtures
QUICK = ("cli/", "client/", "contracts/", "host/", "mount/", "protocol/", "test_", "wire/")
SLOW = (
    "auth/test_openapi", "auth/test_process", "auth/test_sso", "auth/test_timing",
    "buckets/",
    "chunkserver/test_join", "chunkserver/test_process",
    "cli/test_programs",
    "client/operations/test_ranges_against_linux",
    "devices/",
    "embedded/test_postgres", "embedded/test_real_cluster", "embedded/test_up_down",
    "faults/", "history/", "life/",
    "metaserver/commit/test_worklimit", "metaserver/publiclinks/test_cutdownloads", "metaserver/test_openapi",
    "metaserver/commit/test_equivalence", "metaserver/test_process",
    "metaserver/publiclinks/test_downloads.py::test_a_change_of_rights",
    "posix/test_binding.py::test_a_large_folder",
    "offsite/", "oneaddress/", "operating/", "packaging/",
    "posix/test_lifecycle", "posix/test_listings", "posix/test_tools",
    "releases/", "simulation/test_rights",
    "web/test_accessibility", "web/test_app_features", "web/test_app_requests", "web/test_apps",
    "web/test_deleted_user", "web/test_signin",
    "web/test_hostile_visitors", "web/test_page_script", "web/test_random_devices", "web/test_saving",
    "web/test_every_control", "web/test_restarts", "web/test_rows", "web/test_share_names", "web/test_thumbnails",
)  # fmt: skip
NOT_SLOW = ("devices/test_openfiles", "history/test_together", "history/test_undo")
LONG_S = 120  # a file with longer slow tests must not begin last


def _name(test_id):
    return test_id.removeprefix("tests/")


def may_be_quick(path):
    return _name(path).startswith(QUICK)


def tier_of(item):
    name = _name(item.nodeid)
    if item.get_closest_marker("soak"):
        return "soak"
    if item.get_closest_marker("slow") or (name.startswith(SLOW) and not name.startswith(NOT_SLOW)):
        return "slow"
    return "quick" if name.startswith(QUICK) and SERVERS.isdisjoint(item.fixturenames) else "usual"


def in_turn(items):
    """The lasting cluster uses CPU from its start to the end of the run, so the files that need it come last.

    Long files come before all others, the longest one first, so that no worker is left alone with one at the end.
    """
    lasting = {item.path for item in items if "lasting_cluster" in item.fixturenames}
    seconds = durations.read()
    slow = {
        item.path: seconds.get(item.nodeid.partition("::")[0], 0) for item in items if tier_of(item) == "slow"
    }
    long = {path: file_s for path, file_s in slow.items() if file_s > LONG_S}
    return sorted(items, key=lambda item: (-long.get(item.path, 0), item.path in lasting))
