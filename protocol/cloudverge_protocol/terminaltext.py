"""Text from users and from other services, made harmless for a terminal."""

from collections.abc import Iterable


def clean(text: str) -> str:
    """The text with its control characters escaped, and the bytes of file names that are not UTF-8. Pure."""
    return "".join(each if each.isprintable() else _escape(each) for each in text)


def _escape(letter: str) -> str:
    is_byte = "\udc80" <= letter <= "\udcff"
    return f"\\x{ord(letter) & 0xFF:02x}" if is_byte else letter.encode("unicode_escape").decode()


def clean_lines(message: str, arguments: Iterable[str] = ()) -> str:
    """The same for a message that may have several lines. The line ends of names in ``arguments`` are escaped."""
    for name in (name for each in arguments for name in each.split("/") if "\n" in name):
        message = message.replace(name, clean(name))
    return "\n".join(map(clean, message.split("\n")))
