"""Routes for the devices of a signed-in user."""

from fastapi import APIRouter, Request

from cloudverge_auth import devices, signins
from cloudverge_auth.bodies import people as bodies
from cloudverge_auth.bodies.fields import Fine, PathId
from cloudverge_auth.routes.entry import signed_in
from cloudverge_auth.routes.requests import caller_of_request, refusals
from cloudverge_auth.services import Services
from cloudverge_auth.tokens import verify_access
from cloudverge_protocol.ids import DeviceId


def make_device_routes(services: Services) -> APIRouter:
    """The routes for signed-in users."""
    router = APIRouter(responses=refusals(401))

    @router.get("/v1/devices")
    async def list_devices(request: Request) -> list[bodies.DeviceOut]:
        """Your devices."""
        caller = caller_of_request(request)
        found = await devices.list_devices(services.pool, caller.user)
        return [
            bodies.DeviceOut(
                id=each.id,
                name=each.name,
                created_at=each.created_at,
                seen_at=each.seen_at,
                current=each.id == caller.device,
            )
            for each in found
        ]

    @router.post("/v1/devices", status_code=201, responses=refusals(403, 429, 507))
    async def add_device(request: Request, body: bodies.NewDevice) -> bodies.SignedIn:
        """Sign in another device of yours, such as a browser or an app."""
        added = await devices.add_device(
            services.pool, caller_of_request(request), body.name, is_app=body.is_app
        )
        return signed_in(services, added)

    @router.post("/v1/proof", responses=refusals(403))
    async def prove(request: Request, body: bodies.Proof) -> Fine:
        """Make this sign-in as fresh as a new one, which ends."""
        token = body.access_token.get_secret_value()
        fresh = verify_access(services.keys.ring, token, services.ids.cluster, services.now_s())
        await signins.take_proof(
            services.pool, caller_of_request(request), await signins.caller_of(services.pool, fresh)
        )
        return Fine()

    @router.delete("/v1/devices/{device}", responses=refusals(404))
    async def revoke_device(request: Request, device: PathId) -> Fine:
        """Revoke a device permanently."""
        await devices.revoke_device(services.pool, caller_of_request(request), DeviceId(device))
        return Fine()

    return router
