"""Leads from a start of the program to the page with the state: through the first start, or by mounting again."""

import json
import os
from functools import partial
from pathlib import Path
from typing import Any, Final

from .overview import Watcher
from .pages import Pages
from .processes import Runner
from .signin import SignIn
from .starting import Attempt, Setup, Starter
from .statepage import StatePage
from .texts import _
from .widgets import GLib, Gtk, button, field, label, open_folder

DEFAULT_FOLDER: Final = "~/cloud"


class Settings:
    """The file with the ``Setup`` of later starts. It has no secret."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> Setup | None:
        """None before the first start. A damaged file leads to the first start, too."""
        try:
            return Setup(
                **{key: str(value) for key, value in dict(json.loads(self._path.read_bytes())).items()}
            )
        except (OSError, ValueError, TypeError):
            return None

    def write(self, setup: Setup) -> None:
        """Raises OSError or GLib.Error."""
        self._path.parent.mkdir(parents=True, exist_ok=True)
        GLib.file_set_contents(str(self._path), json.dumps(setup._asdict()).encode())


class MainWindow:
    """``cv`` is the path of that program."""

    def __init__(self, pages: Pages, runner: Runner, settings: Settings, cv: str) -> None:
        self._pages, self._runner, self._settings, self._cv = pages, runner, settings, cv
        self._starter = Starter(cv)
        self._state: StatePage | None = None
        self._sign_in: SignIn | None = None
        self._address, self._folder = "", DEFAULT_FOLDER  # as typed

    def start(self) -> None:
        """Mount if necessary, and show the state."""
        self.stop()
        self._pages.wait(_("Connecting…"))
        if setup := self._settings.read():
            steps = self._starter.mount_if_necessary(setup)
            self._runner.run(
                steps, lambda _nothing: self._show_state(setup), partial(self._not_mounted, setup)
            )
        else:
            self._runner.run(self._starter.running_mount(), self._adopt, self._welcome)

    def start_again(self) -> None:
        """The user has started the program while its window is open, perhaps after an eject."""
        if self._state is not None:
            self.start()

    def stop(self) -> None:
        """End all that the present page has started."""
        if self._state is not None:
            self._state.close()
        if self._sign_in is not None:
            self._sign_in.cancel()
        self._state = self._sign_in = None

    def _adopt(self, folder: str) -> None:
        if folder:
            self._show_state(Setup(folder))
        else:
            self._welcome()

    def _not_mounted(self, setup: Setup, why: str) -> None:
        self._address, self._folder = setup.server, setup.folder
        self._pages.form(
            _("Your folder is not connected"),
            label(why, "error", is_selectable=True),
            button(_("Sign in again"), partial(self._sign_in_again, setup)) if setup.server else None,
            button(_("Choose another server or folder"), self._welcome),
            main=(_("Try again"), self.start),
        )

    def _welcome(self, error: str = "") -> None:
        show = partial(self._ask_for_server, error)
        self._runner.run(self._starter.account(), show, lambda _why: show(None))

    def _ask_for_server(self, error: str, account: dict[str, Any] | None) -> None:
        def typed_folder() -> str:
            self._address, self._folder = (
                address.get_text().strip(),
                folder.get_text().strip() or DEFAULT_FOLDER,
            )
            # The kernel mounts at the target of a symlink, and cv finds the mount only by that path.
            return os.path.realpath(os.path.join(Path.home(), os.path.expanduser(self._folder)))

        def sign_in() -> None:
            place = typed_folder()
            if not self._address:
                self._welcome(_("Enter the address of your server."))
            elif _has_files(place):
                self._welcome(_("%(folder)s is not empty. Choose a new or empty folder.", folder=place))
            else:
                done = lambda server, user: self._set_up(Setup(place, server, user))  # noqa: E731
                self._sign_in = SignIn(self._pages, self._starter, done, self._welcome)
                self._sign_in.begin(Attempt(self._address))

        address = Gtk.Entry(text=self._address, placeholder_text="files.example.org")
        folder, known = Gtk.Entry(text=self._folder), None
        if account is not None:
            server, user = account["server"], account["user"]
            text = _("Continue as %(name)s at %(address)s", name=user, address=server)
            known = button(text, lambda: self._set_up(Setup(typed_folder(), server, user)))
        self._pages.form(
            _("Welcome to CloudVerge"),
            label(_("Your files appear in a folder of this computer, and work with all your programs.")),
            field(_("Address of your server, or the link of your invitation"), address),
            field(_("Folder"), folder),
            known,
            button(_("I have no server…"), lambda: self._offer_this_computer(typed_folder())),
            main=(_("Continue"), sign_in),
            error=error,
        )

    def _offer_this_computer(self, folder: str) -> None:
        def go_on() -> None:
            self._pages.wait(_("Starting the server…"))
            done = lambda cluster: self._set_up(Setup(folder, cluster=cluster))  # noqa: E731
            self._runner.run(self._starter.local_cluster(), done, self._welcome)

        self._pages.form(
            _("Keep the files on this computer"),
            label(_("This computer becomes your server, which needs the package cloudverge-server.")),
            label(_("Your files are then only on its disk. They have no backup until you set one up.")),
            main=(_("Keep the files on this computer"), go_on),
            back=(_("Back"), self._welcome),
        )

    def _set_up(self, setup: Setup) -> None:
        def mounted(why_no_autostart: str) -> None:
            note = _(
                "After a restart, open CloudVerge to connect your folder: %(reason)s", reason=why_no_autostart
            )
            try:
                self._settings.write(setup)
            except (OSError, GLib.Error) as error:
                self._show_state(setup, _("The settings cannot be saved: %(reason)s", reason=error))
            else:
                self._show_state(setup, note if why_no_autostart else "")
            open_folder(setup.folder)

        self._address = setup.server  # an invitation is used up
        self._pages.wait(_("Connecting…"))
        self._runner.run(self._starter.first_mount(setup), mounted, self._welcome)

    def _sign_in_again(self, setup: Setup) -> None:
        def signed_in(*_account: str) -> None:
            steps = self._starter.end_stopped_mount(setup)
            self._runner.run(steps, lambda _nothing: self.start(), partial(self._not_mounted, setup))

        self.stop()
        self._sign_in = SignIn(self._pages, self._starter, signed_in, lambda _why: self.start())
        self._sign_in.begin(Attempt(setup.server, user=setup.user))

    def _show_state(self, setup: Setup, note: str = "") -> None:
        sign_in = partial(self._sign_in_again, setup) if setup.server else None
        watcher = Watcher(self._cv, setup.folder)
        self._state = StatePage(self._pages, self._runner, watcher, setup.folder, self.start, sign_in)
        self._state.open(note)


def _has_files(folder: str) -> bool:
    """``cvmount`` refuses such a folder, too, but only after the whole sign-in."""
    try:
        return bool(os.listdir(folder))
    except OSError:
        return False
