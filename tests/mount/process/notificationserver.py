"""A notification server for the system's Python. Its arguments are its capabilities. It prints what it receives."""

import json
import sys

from gi.repository import Gio, GLib

NAME = "org.freedesktop.Notifications"
INTERFACE = f"""<node><interface name="{NAME}">
  <method name="GetCapabilities"><arg type="as" direction="out"/></method>
  <method name="Notify">
    {"".join(f'<arg type="{kind}"/>' for kind in ("s", "u", "s", "s", "s", "as", "a{sv}", "i"))}
    <arg type="u" direction="out"/>
  </method>
</interface></node>"""


def called(bus, sender, path, interface, method, arguments, call):
    if method == "Notify":
        print(json.dumps(arguments.unpack()[3:5]), flush=True)
    call.return_value(
        GLib.Variant("(u)", (1,)) if method == "Notify" else GLib.Variant("(as)", (sys.argv[1:],))
    )


bus = Gio.bus_get_sync(Gio.BusType.SESSION)
bus.register_object(
    "/org/freedesktop/Notifications", Gio.DBusNodeInfo.new_for_xml(INTERFACE).interfaces[0], called
)
Gio.bus_own_name_on_connection(bus, NAME, Gio.BusNameOwnerFlags.NONE, None, None)
GLib.MainLoop().run()
