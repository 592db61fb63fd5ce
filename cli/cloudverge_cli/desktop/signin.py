"""The pages on which a user signs in. ``cv login --json`` does the work, and announces each step that needs the user.

With a certificate that browsers trust, Ann confirms a code on the server's page. With a self-signed CA, the command
stops at the step "fingerprint". Ann pastes the fingerprint that her administrator gave her, and then her password,
because her browser would warn of that page. The window never shows the fingerprint that the server presents: Ann would
copy it, and so trust whoever has answered.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from .actions import Failed, web_address
from .pages import Pages
from .processes import Conversation
from .starting import Attempt, Starter
from .texts import _
from .widgets import Gtk, button, column, copy, field, label, launch, row


class SignIn:
    """One sign-in. ``done`` gets the server and the user; ``left`` gets an error, or "" if the user went back."""

    def __init__(
        self, pages: Pages, starter: Starter, done: Callable[[str, str], None], left: Callable[[str], None]
    ) -> None:
        self._pages, self._starter, self._done, self._left = pages, starter, done, left
        self._conversation: Conversation | None = None
        self._steps: dict[str, dict[str, Any]] = {}  # what the last command has announced

    def begin(self, attempt: Attempt) -> None:
        """A user who is known is asked for the password first, because the CA may be self-signed."""
        if attempt.is_invitation or attempt.user:
            self._ask_password(attempt)
        else:
            self._run(attempt)

    def cancel(self) -> None:
        """End the command, if one runs."""
        if self._conversation is not None:
            self._conversation.cancel()

    def _leave(self) -> None:
        self.cancel()
        self._left("")

    def _run(self, attempt: Attempt) -> None:
        self.cancel()
        self._steps = {}
        self._pages.wait(_("Signing in…"), back=(_("Back"), self._leave))
        heard, ended = partial(self._heard, attempt), partial(self._ended, attempt)
        try:
            self._conversation = Conversation(self._starter.sign_in(attempt), heard, ended)
        except Failed as error:
            self._left(str(error))
            return
        for line in attempt.secrets():
            self._conversation.say(line)

    def _heard(self, attempt: Attempt, step: dict[str, Any]) -> None:
        self._steps[step["step"]] = step
        if step["step"] == "browser":
            self._show_browser_code(attempt, step["url"], step["code"])
        elif step["step"] in ("code", "enrolment"):
            self._ask_code(step)

    def _ended(self, attempt: Attempt, error: str) -> None:
        steps = self._steps
        if "enrolment" in steps:  # the account exists now, and its invitation is used up
            attempt = attempt._replace(address=attempt.server)
        if not error:
            self._finish(steps["done"], steps.get("recovery-codes", {}).get("codes", []))
        elif "fingerprint" in steps:
            self._ask_fingerprint(attempt)
        elif attempt.password or attempt.fingerprint or attempt.user:
            self._ask_password(attempt, error)
        else:
            other = button(_("Sign in with a password instead"), partial(self._ask_password, attempt))
            title, back = _("Signing in has failed"), (_("Back"), self._leave)
            again = _("Try again"), partial(self._run, attempt)
            self._pages.form(title, label(error, "error", is_selectable=True), other, main=again, back=back)

    def _show_browser_code(self, attempt: Attempt, url: str, code: str) -> None:
        try:
            url = web_address(url)
        except Failed as error:
            self._ask_password(attempt, str(error))
            return
        self._pages.wait(
            _("Confirm this code in your browser"),
            label(_("Sign in at %(address)s, and enter this code there.", address=url), is_selectable=True),
            row(label(code, "title-1", "monospace"), button(_("Copy"), partial(copy, code))),
            button(_("Open the page again"), partial(launch, url)),
            button(_("Sign in with a password instead"), partial(self._ask_password, attempt)),
            back=(_("Back"), self._leave),
        )
        launch(url)

    def _ask_fingerprint(self, attempt: Attempt) -> None:
        def go_on() -> None:
            if fingerprint := entry.get_text().strip():
                then = self._run if attempt.password else self._ask_password
                then(attempt._replace(fingerprint=fingerprint))

        entry = Gtk.Entry()
        wrong = _("The server has another fingerprint. Check it and the address, or ask your administrator.")
        why = _(
            "%(address)s has its own certificate authority. To be sure that you reach the right server, paste the "
            "fingerprint that your administrator has given you.",
            address=attempt.server,
        )
        self._pages.form(
            _("Check the server"),
            label(why),
            field(_("Fingerprint"), entry),
            main=(_("Continue"), go_on),
            back=(_("Back"), self._leave),
            error=wrong if attempt.fingerprint else "",
        )

    def _ask_password(self, attempt: Attempt, error: str = "") -> None:
        def go_on() -> None:
            typed = attempt._replace(user=name.get_text().strip(), password=password.get_text())
            if is_new and repeated.get_text() != typed.password:
                self._ask_password(typed, _("The two passwords differ."))
            elif typed.user and typed.password:
                self._run(typed)

        self.cancel()
        is_new, name = attempt.is_invitation, Gtk.Entry(text=attempt.user)
        password, repeated = (Gtk.PasswordEntry(show_peek_icon=True) for _each in range(2))
        in_browser = partial(self._run, attempt._replace(password=""))
        self._pages.form(
            _("Create your account") if is_new else _("Sign in"),
            label(attempt.server, "dim-label"),
            field(_("User name"), name),
            field(_("Password"), password),
            field(_("Repeat the password"), repeated) if is_new else None,
            button(_("Sign in with the browser instead"), in_browser),
            main=(_("Continue"), go_on),
            back=(_("Back"), self._leave),
            error=error,
        )

    def _ask_code(self, step: dict[str, Any]) -> None:
        def go_on() -> None:
            if self._conversation is not None and (code := entry.get_text().strip()):
                self._conversation.say(code)
                self._pages.wait(_("Signing in…"), back=(_("Back"), self._leave))

        entry = Gtk.Entry()
        if secret := step.get("secret"):
            why = _("This server requires a second factor. Add this secret to an authenticator app.")
            parts = [
                label(why),
                label(secret, "monospace", is_selectable=True),
                field(_("Code of the app"), entry),
            ]
        elif step["has_app"]:
            parts = [field(_("Code of your authenticator app, or a recovery code"), entry)]
        else:
            why = _("To use your passkey, go back and sign in with the browser.")
            parts = [label(why), field(_("Recovery code"), entry)]
        self._pages.form(
            _("Second factor"), *parts, main=(_("Continue"), go_on), back=(_("Back"), self._leave)
        )

    def _finish(self, done: dict[str, Any], codes: list[str]) -> None:
        finish = partial(self._done, done["server"], done["user"])
        if not codes:
            finish()
            return
        self._pages.form(
            _("Recovery codes"),
            label(
                _(
                    "Each of these codes signs you in once without the app. They are not shown again: keep them safe."
                )
            ),
            column(*(label(code, "monospace") for code in codes), spacing=2),
            button(_("Copy"), partial(copy, "\n".join(codes))),
            main=(_("Continue"), finish),
        )
