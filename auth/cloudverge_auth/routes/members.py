"""Routes for the members of a space."""

from typing import Annotated

from fastapi import APIRouter, Query, Request

from cloudverge_auth import groups, members
from cloudverge_auth.bodies import spaces as bodies
from cloudverge_auth.bodies.fields import Fine, GroupName, PathId, PathUser
from cloudverge_auth.members import Member
from cloudverge_auth.routes.requests import caller_of_request, refusals
from cloudverge_auth.services import Services
from cloudverge_protocol.ids import SpaceId


def _member(member: Member) -> bodies.MemberOut:
    return bodies.MemberOut.model_validate(member, from_attributes=True)


def make_member_routes(services: Services) -> APIRouter:
    """The routes for signed-in users."""
    router = APIRouter(responses=refusals(401))
    _add_groups(router, services)

    @router.get("/v1/spaces/{space}/members", responses=refusals(404))
    async def list_members(request: Request, space: PathId) -> list[bodies.MemberOut]:
        """The members of one of your spaces."""
        found = await members.list_members(services.pool, caller_of_request(request), SpaceId(space))
        return [_member(each) for each in found]

    @router.post("/v1/spaces/{space}/members", status_code=201, responses=refusals(403, 404, 409, 429, 507))
    async def add(request: Request, space: PathId, body: bodies.NewMember) -> bodies.MemberOut:
        """Add a member."""
        caller = caller_of_request(request)
        return _member(await members.add(services.pool, caller, SpaceId(space), body.user, body.role))

    @router.post("/v1/spaces/{space}/accept", responses=refusals(403, 404))
    async def accept(request: Request, space: PathId) -> Fine:
        """Accept to be an owner. The space may then count for your quota."""
        await members.accept(services.pool, caller_of_request(request), SpaceId(space))
        return Fine()

    @router.patch("/v1/spaces/{space}/members/{user}", responses=refusals(403, 404, 409))
    async def change(
        request: Request, space: PathId, user: PathUser, body: bodies.NewRole
    ) -> bodies.MemberOut:
        """Change the role of a member."""
        caller = caller_of_request(request)
        return _member(await members.change(services.pool, caller, SpaceId(space), user, body.role))

    @router.delete("/v1/spaces/{space}/members/{user}", responses=refusals(403, 404, 409))
    async def remove(request: Request, space: PathId, user: PathUser) -> Fine:
        """Remove a member. Owners may remove any member, others only themselves."""
        await members.remove(services.pool, caller_of_request(request), SpaceId(space), user)
        return Fine()

    return router


def _add_groups(router: APIRouter, services: Services) -> None:
    @router.get("/v1/spaces/{space}/groups", responses=refusals(404))
    async def list_groups(request: Request, space: PathId) -> list[bodies.GroupOut]:
        """The groups of the sign-in provider whose users are members."""
        found = await groups.list_groups(services.pool, caller_of_request(request), SpaceId(space))
        return [bodies.GroupOut(group=each.group, role=each.role, since=each.since) for each in found]

    @router.put("/v1/spaces/{space}/groups", responses=refusals(403, 404, 409, 429, 507))
    async def put_group(request: Request, space: PathId, body: bodies.NewGroup) -> Fine:
        """Add a group, or change its role."""
        await groups.put(services.pool, caller_of_request(request), SpaceId(space), body.group, body.role)
        return Fine()

    @router.delete("/v1/spaces/{space}/groups", responses=refusals(403, 404, 429))
    async def remove_group(request: Request, space: PathId, group: Annotated[GroupName, Query()]) -> Fine:
        """Remove a group, and the members that only it gave."""
        await groups.remove(services.pool, caller_of_request(request), SpaceId(space), group)
        return Fine()
