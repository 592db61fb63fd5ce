"""Keeps needrestart from restarting root's mounts, which it does on Ubuntu after each update of a library.

The Debian package has the same rule in a file of its own. needrestart restarts no units of other users.
"""

from pathlib import Path
from typing import Final

from cloudverge_cli.commands.systemdunits import PREFIX
from cloudverge_cli.commands.unitfolder import Units
from cloudverge_host.files import write_atomically
from cloudverge_host.systemd import is_packaged
from cloudverge_protocol.errors import file_error

RULE_FILE: Final = Path("/etc/needrestart/conf.d/cloudverge-autostart.conf")
RULE: Final = f"""\
# Programs lose their open files when a CloudVerge mount restarts. So needrestart only lists these units.
$nrconf{{override_rc}}{{qr(^{PREFIX}mount-)}} = 0;
"""


def update_rule(units: Units) -> None:
    """Have the rule while root has the unit of a mount, also if needrestart is only installed later."""
    if not units.of_system or is_packaged():
        return
    try:
        if any(name.startswith(f"{PREFIX}mount-") for name in units.names()):
            RULE_FILE.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(RULE_FILE, RULE.encode(), mode=0o644)
        else:
            RULE_FILE.unlink(missing_ok=True)
    except OSError as error:
        raise file_error(error, f"cannot write {RULE_FILE}, so needrestart may restart mounts") from None
