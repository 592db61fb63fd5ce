"""How the web server asks for a file that is shared with a user. Pure.

The metaserver reads it like the file of a link. But its "secret" is only the number of the grant and gives nothing:
auth also wants that user's access token, in the place of the password. No secret of a link has this length.
"""

import re

from cloudverge_protocol.ids import ID_MAX


def secret_of(grant: int) -> str:
    """What stands for the grant in the place of a link's secret."""
    return f"shared-file-{grant:019d}"


def grant_in(secret: str) -> int:
    """The reverse; 0 for any other text."""
    found = re.fullmatch("shared-file-([0-9]{19})", secret)
    return int(found[1]) if found and int(found[1]) <= ID_MAX else 0
