"""The HTTP routes for the search in contents and the timeline of photos."""

from typing import Annotated

import structlog
from fastapi import APIRouter, Query, Request

from cloudverge_metaserver.api.bodies import Bytes64
from cloudverge_metaserver.namespace.finding import TIME_MAX_S
from cloudverge_metaserver.search.backlog import Backlog, BacklogOut, FactsIn, IndexingOut
from cloudverge_metaserver.search.queries import FOUND_MAX, IndexedOut, PhotosOut, Queries
from cloudverge_wire.openapi import problems

_log = structlog.get_logger("cloudverge.metaserver")


def make_search_routes(queries: Queries, backlog: Backlog) -> APIRouter:
    """The routes of the search. ``cloudverge_wire.rights`` lets only callers with an identity ticket reach them."""
    router = APIRouter(tags=["people"], responses=problems(400, 401, 403, 500, 503, 504))

    @router.get("/v1/documents")
    async def documents(
        request: Request, words: Annotated[str, Query(min_length=1, max_length=255)]
    ) -> IndexedOut:
        """Up to 200 documents that contain each word, regardless of case and accents."""
        return await queries.documents(request.state.claims, words)

    @router.get("/v1/photos")
    async def photos(
        request: Request,
        before: Annotated[int, Query(ge=-2 * TIME_MAX_S, le=2 * TIME_MAX_S)] = 2 * TIME_MAX_S,
        ino: Bytes64 = 0,
        limit: Annotated[int, Query(ge=1, le=FOUND_MAX)] = 100,
    ) -> PhotosOut:
        """Photos and videos from before a time in Unix seconds, and those of that second with a lower inode."""
        return await queries.photos(request.state.claims, (before, ino), limit)

    @router.get("/v1/backlog")
    async def due(request: Request) -> BacklogOut:
        """Up to 100 files whose words or dates the index lacks. For owners and editors."""
        return await backlog.due(request.state.claims)

    @router.post("/v1/backlog", responses=problems(413, 507))
    async def store(request: Request, facts: FactsIn) -> bool:
        """Store the words or the date of such a file. The answer is false if the file has changed."""
        return await backlog.store(request.state.claims, facts)

    @router.get("/v1/indexing")
    async def indexing() -> IndexingOut:
        """For administrators: whether the cluster reads contents, and how many files wait in each space."""
        return await backlog.overview()

    @router.put("/v1/indexing")
    async def set_indexing(is_on: bool) -> IndexingOut:
        """Turn that on or off. Turning it off deletes all words and dates."""
        await backlog.switch(is_on=is_on)
        _log.info("an administrator switches the search in contents", is_on=is_on)
        return await backlog.overview()

    return router
