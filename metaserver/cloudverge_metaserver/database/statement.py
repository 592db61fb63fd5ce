"""One SQL statement that consists of many independent parts, so that a transaction needs few round trips.

Each part is a data-modifying query, usually over unnested arrays. Parts without rows are left out, so there are only a
few dozen different texts, and PostgreSQL prepares each of them once. Two parts must never change the same row, because
all of them see the state before the statement.
"""

import itertools
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

from cloudverge_metaserver.database.grouping import Grouping, attempt
from cloudverge_metaserver.database.rows import Connection
from cloudverge_protocol.ids import SpaceId

# Arrays up to this length are passed element by element. It is small, because each length makes another SQL text.
SHORT: Final = 3


class Statement:
    """Collects the parts of one statement about ``space``, which is argument $1 of every part."""

    def __init__(self, space: SpaceId) -> None:
        self._parts: list[tuple[str, int]] = []  # template, number of arguments
        self._arguments: list[Any] = [space]

    def add(self, template: str, *arguments: Any) -> None:  # noqa: ANN401  # any type that SQL accepts
        """Add a part. Its placeholders {0}, {1}, ... stand for its arguments, {before} for the part before it."""
        self._parts.append((template, len(arguments)))
        self._arguments.extend(arguments)

    def add_rows(self, template: str, rows: Sequence[Sequence[Any]]) -> None:
        """Add a part over arrays, one for each column of ``rows``. Without rows, add nothing."""
        if rows:
            self.add(template, *zip(*rows, strict=True))

    async def run(self, connection: Connection) -> None:
        """Execute all parts; do nothing if there are none."""
        if self._parts:
            await connection.execute(_text(tuple(self._parts)), *self._arguments)

    async def commit_on(self, connection: Connection) -> bool:
        """Execute all parts as a transaction of their own. False: a division by zero has undone them."""
        return await attempt(connection, _text(tuple(self._parts)), self._arguments)

    async def commit_in(self, grouping: Grouping) -> bool:
        """Like ``commit_on``, but in a transaction that statements of other spaces may share."""
        # Pass short arrays as single values, which is faster: asyncpg checks the type of each element of an array in
        # Python, and that of a single value in C.
        arguments: list[Any] = []
        widths = []
        for argument in self._arguments:
            if type(argument) in (tuple, list) and 0 < len(argument) <= SHORT:
                arguments += argument
                widths.append(len(argument))
            else:
                arguments.append(argument)
                widths.append(0)
        return await grouping.execute(_text(tuple(self._parts), tuple(widths)), arguments)


@lru_cache(maxsize=512)
def _text(parts: tuple[tuple[str, int], ...], widths: tuple[int, ...] = ()) -> str:
    """The SQL of these templates, each with its number of arguments. The last one is the main query.

    ``widths``: for each argument of the statement, the length of an array that is given element by element, or 0.
    """
    texts, places = [], _places(widths[1:])
    for index, (template, count) in enumerate(parts):
        texts.append(template.format(*itertools.islice(places, count), before=f"p{index - 1}"))
    *others, last = texts
    named = ", ".join(f"p{index} as ({text})" for index, text in enumerate(others))
    return f"with {named} {last}" if others else last


def _places(widths: Sequence[int]) -> Iterator[str]:
    names = (f"${number}" for number in itertools.count(2))
    for width in widths:
        yield f"array[{', '.join(itertools.islice(names, width))}]" if width else next(names)
    yield from names
