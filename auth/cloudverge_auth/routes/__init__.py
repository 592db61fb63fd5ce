"""Auth's HTTP routes, one module per subject. Each only converts a body to a call, and a result to a body.

``app`` checks the caller by ``cloudverge_wire.rights`` before any of this runs.
"""

from typing import Final

from cloudverge_wire.rights import AUTH
from cloudverge_wire.routerights import public_paths

PUBLIC: Final = public_paths(AUTH)
