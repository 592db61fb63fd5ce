"""JSON bodies of the routes for ``cv copies``."""

import pydantic

from cloudverge_metaserver.api.bodies import Bytes64


class CopiesBody(pydantic.BaseModel):
    """A new number of copies for some spaces."""

    copies: int = pydantic.Field(ge=1, le=8)
    spaces: list[Bytes64]


class SpaceCopiesOut(pydantic.BaseModel):
    """``size_bytes``: of one copy, with the earlier states."""

    space: int
    copies: int
    size_bytes: int


class AllCopiesOut(pydantic.BaseModel):
    """The spaces that have been opened. ``default``: for all others. ``disks``: of the servers that run."""

    spaces: list[SpaceCopiesOut]
    default: int
    disks: int
