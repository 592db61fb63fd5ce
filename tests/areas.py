"""Which slow tests cover which source. ``landing`` takes them in this order, as far as its time allows.

A key is the beginning of a path, without the folder of the Python package: ``client/journal/`` stands for
``client/cloudverge_client/journal/``. A value has beginnings of paths after ``tests/``. All keys that fit a changed
file count, the longest one first.
"""

LEASES = (
    "simulation/test_leases simulation/test_world_claims simulation/test_world_backlog simulation/test_world_order "
    "devices/test_locks"
)
HISTORY = "metaserver/identity/ history/ simulation/test_world_databases metaserver/namespace/ life/"
FORMATS = "operating/test_upgrade releases/"

AREAS = {
    "auth/": "auth/ faults/test_revocation faults/test_rights_table faults/test_access_http web/test_signin",
    "auth/fileitems": "releases/test_saving_programs releases/test_identity",
    "auth/mail/": "auth/test_mail web/test_mail",
    "auth/schema/": FORMATS,
    "chunkserver/": "faults/test_damage faults/test_chunkserver chunkserver/ faults/test_power_cuts budgets/test_flush",
    "chunkserver/gateway/": "buckets/",
    "cli/": "cli/ posix/test_commands setup/ operating/test_protection",
    "cli/commands/vault": "vaults/",
    "cli/commands/volume": "csi/",
    "cli/commands/manifests": "csi/",
    "cli/vaults/": "vaults/",
    "client/": "simulation/test_world_chunks devices/test_visibility posix/ simulation/",
    "client/account/": "faults/test_revocation faults/test_key_rotation oneaddress/",
    "client/api/": "api/ web/test_saving",
    "client/filedata/": "client/filedata/ simulation/test_world_chunks faults/test_bytes devices/test_slow_uploads",
    "client/filedata/download/": "faults/test_cached_files faults/test_damage budgets/test_disk",
    "client/history/": HISTORY,
    "client/history/ownversions": "releases/test_identity",
    "client/operations/newfiles": "releases/test_identity",
    "client/scratch": "history/test_many_files",
    "client/journal/": "simulation/test_world_fsyncs "
    "simulation/test_crashes simulation/test_world_backlog simulation/test_results faults/test_kill",
    "client/journal/merging/": "simulation/test_results devices/test_returning",
    "client/metadata/": "client/metadata/ simulation/test_offlinestarts",
    "client/operations/": "client/operations/ posix/test_tools",
    "client/pins/": "simulation/test_world_pins faults/test_offline_start",
    "client/servers/": "simulation/test_world_idle faults/test_kill_servers faults/test_cut_network",
    "client/sharing/": LEASES,
    "client/space/": "faults/test_only_copy faults/test_set_aside faults/test_offline operating/test_restore",
    "csi/": "csi/ packaging/test_driver",
    "embedded/": "embedded/ operating/",
    "embedded/backup/": "operating/test_restore operating/test_backup offsite/test_restoring",
    "embedded/disks": "operating/test_disks",
    "host/": "posix/test_lifecycle faults/test_power_cuts embedded/",
    "metaserver/": "metaserver/ faults/test_kill_servers operating/test_metaserver",
    "metaserver/access/": "faults/test_access faults/test_granted faults/test_quota simulation/test_rights",
    "metaserver/chunks/": "simulation/test_world_chunks faults/test_full_disks",
    "metaserver/commit/": f"metaserver/commit/ {HISTORY}",
    "metaserver/leasing/": LEASES,
    "metaserver/namespace/": HISTORY,
    "metaserver/search/": "web/test_search web/test_photos web/test_indexer",
    "metaserver/publiclinks/": "metaserver/publiclinks/ faults/test_links",
    "metaserver/schema/": FORMATS,
    "metaserver/upkeep/": "metaserver/upkeep/ faults/test_damage faults/test_full_disks faults/test_removed_node",
    "metaserver/upkeep/bucket": "buckets/",
    "metaserver/upkeep/purging": HISTORY,
    "metaserver/upkeep/thinning": HISTORY,
    "mount/": "mount/ posix/ devices/",
    "mount/process/openvaults": "vaults/",
    "mount/process/shares/": "devices/test_shares",
    "offsite/": "offsite/",
    "packaging/": "packaging/",
    "protocol/": "protocol/ test_parsers releases/test_python_names metaserver/commit/ simulation/ releases/",
    "web/": "web/",
    "web/dav/": "web/test_saving web/test_apps web/test_random_devices",
    "web/front/": "oneaddress/",
    "web/nextcloud/": "web/test_app web/test_share_names",
    "web/static/": "web/test_page_script web/test_rows web/test_every_control",
    "web/templates/": "web/test_accessibility web/test_every_control web/test_first_steps",
    "wire/": "wire/ faults/test_tls faults/test_access faults/test_hostile auth/test_process",
    "dev": "setup/",
    "docs/TUTORIAL.md": "setup/test_tutorial",
    "docs/guides/docker.md": "csi/test_podman",
    "docs/guides/kubernetes.md": "csi/test_kubernetes",
    "docs/guides/server.md": "oneaddress/test_behind_a_proxy",
    "docs/monitoring/": "operating/test_monitoring",
    "tests/fixtures/garage": "buckets/",
    "tests/fixtures/oneaddress": "oneaddress/",
    "tests/fixtures/provider": "auth/test_sso web/test_signin",
    "tests/fixtures/seaweed": "buckets/ offsite/test_disaster",
    "tests/fixtures/simulating": "simulation/test_world",
    "pyproject.toml": "setup/ packaging/",
    "requirements.lock": "setup/ packaging/",
}
