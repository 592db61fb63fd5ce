"""Routes for mail: the server, a user's address, and the links in messages."""

import msgspec
from fastapi import APIRouter, Request
from msgspec.structs import asdict

from cloudverge_auth import directory, invites, loginrate, policy
from cloudverge_auth.bodies import mail as bodies
from cloudverge_auth.bodies.fields import Fine
from cloudverge_auth.bodies.rights import Person
from cloudverge_auth.expiry import moment_of
from cloudverge_auth.mail import addresses, invitations, resets, setup
from cloudverge_auth.mail.smtp import Settings
from cloudverge_auth.routes.requests import address_of, caller_of_request, refusals
from cloudverge_auth.services import Services


def make_mail_routes(services: Services) -> APIRouter:
    """The routes for administrators, for users, and for all callers."""
    router = APIRouter(responses=refusals(401, 403, 404, 409, 429))
    _add_server(router, services)
    _add_address(router, services)
    _add_public(router, services)
    return router


def _add_server(router: APIRouter, services: Services) -> None:
    @router.get("/v1/admin/mail")
    async def show_server() -> bodies.MailServerOut:
        """The mail server, without its password."""
        mailer = services.mailer
        shown = bodies.MailServerOut.model_validate(await mailer.settings() or {}, from_attributes=True)
        return shown.model_copy(update={"url": mailer.url, "trouble": await mailer.trouble()})

    @router.put("/v1/admin/mail")
    async def set_server(request: Request, body: bodies.MailServer) -> Fine:
        """Use this mail server, if it takes a test message."""
        wanted = msgspec.convert(body.model_dump() | {"password": body.password.get_secret_value()}, Settings)
        await setup.set_server(services.mailer, caller_of_request(request), wanted, body.to)
        return Fine()

    @router.delete("/v1/admin/mail")
    async def switch_off(request: Request) -> Fine:
        """Stop sending mail."""
        await setup.switch_off(services.mailer, caller_of_request(request))
        return Fine()

    @router.post("/v1/admin/mail/test")
    async def send_test(request: Request) -> Fine:
        """Send a test message to your confirmed address."""
        await setup.send_test(services.mailer, caller_of_request(request))
        return Fine()

    @router.post("/v1/admin/mail/invites", status_code=201)
    async def invite(request: Request, body: bodies.MailedInvite) -> Fine:
        """Make a one-time invitation, and mail it."""
        caller, until = caller_of_request(request), moment_of(body.until)
        await invitations.send(services.mailer, caller, body.address, body.admin, until, body.space)
        return Fine()


def _add_address(router: APIRouter, services: Services) -> None:
    @router.get("/v1/email")
    async def show_address(request: Request) -> bodies.EmailOut:
        """Your e-mail address."""
        caller, has_mail = caller_of_request(request), await services.mailer.settings() is not None
        found = await addresses.of_user(services.pool, caller.user)
        return bodies.EmailOut(**asdict(found), has_mail=has_mail, is_proved=caller.is_proved)

    @router.put("/v1/email")
    async def propose(request: Request, body: bodies.NewEmail) -> Fine:
        """Mail a link that confirms a new address."""
        await addresses.propose(services.mailer, caller_of_request(request), body.address)
        return Fine()

    @router.post("/v1/email/confirm")
    async def confirm(request: Request, body: bodies.LinkSecret) -> Fine:
        """Switch to the address that has got this secret."""
        await addresses.confirm(services.mailer, caller_of_request(request), body.secret.get_secret_value())
        return Fine()

    @router.post("/v1/email/users")
    async def users_at(request: Request, body: bodies.SoughtAddress) -> list[Person]:
        """Those of ``/v1/people`` who have confirmed exactly this address."""
        found = await directory.with_address(services.pool, caller_of_request(request), body.address)
        return [Person(**row) for row in found]

    @router.patch("/v1/email")
    async def choose(request: Request, body: bodies.EmailChoice) -> Fine:
        """Decide whether your notices are mailed."""
        await addresses.want_notices(services.pool, caller_of_request(request).user, body.wants_notices)
        return Fine()

    @router.delete("/v1/email")
    async def remove(request: Request) -> Fine:
        """Remove your address."""
        await addresses.remove(services.mailer, caller_of_request(request))
        return Fine()


def _add_public(router: APIRouter, services: Services) -> None:
    @router.post("/v1/signup/invitation")
    async def describe(request: Request, body: bodies.LinkSecret) -> bodies.InvitationOut:
        """Who invites, and to what. The invitation stays unused."""
        await loginrate.charge(services.pool, loginrate.step_charges(address_of(services, request)))
        secret = body.secret.get_secret_value()
        await policy.check_sign_up(services.pool, services.accounts.defaults, secret)
        return bodies.InvitationOut(**asdict(await invites.describe(services.pool, secret)))

    @router.post("/v1/reset/begin")
    async def begin_reset(request: Request, body: bodies.ResetBegin) -> Fine:
        """Ask for a link that sets a new password. The answer is the same for every account."""
        await services.reset_requests.add(services.mailer, body.account, address_of(services, request))
        return Fine()

    @router.post("/v1/reset/look")
    async def look_at_reset(body: bodies.LinkSecret) -> bodies.ResetOut:
        """The account of a link. The link stays unused."""
        found = await resets.look(services.pool, body.secret.get_secret_value())
        return bodies.ResetOut(
            user=found.name, needs_code=found.factors.has_any, has_totp=found.factors.has_totp
        )

    @router.post("/v1/reset")
    async def finish_reset(body: bodies.ResetFinish) -> Fine:
        """Set a new password; ends all sign-ins of the account."""
        secret, new, code = (each.get_secret_value() for each in (body.secret, body.password, body.code))
        await resets.finish(services.mailer, services.links.passwords, secret, new, code)
        return Fine()
