"""The files of a space by path, for ordinary programs. ``asyncspace.Space`` describes the methods."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import IO, Any, Self, Unpack, cast

from cloudverge_client.api.asyncspace import Space, Stat
from cloudverge_client.api.blockingfiles import ReadFile, WrittenFile, binary_mode, wrap
from cloudverge_client.api.calls import os_errors
from cloudverge_client.api.opening import DEFAULT, Options, address_of, names_of_spaces
from cloudverge_client.api.paths import AnyPath
from cloudverge_client.api.processspaces import this_process


def connect(name: str | int = DEFAULT, **options: Unpack[Options]) -> BlockingSpace:
    """Open a space, or a folder that was shared with the user or the token. Raises OSError."""
    space = BlockingSpace(name, **options)
    space.stat("")
    return space


def list_spaces(**options: Unpack[Options]) -> list[str]:
    """The names of all spaces and shared folders of the user or the token. Raises OSError."""
    return this_process.spaces().loop.run(partial(names_of_spaces, address_of(DEFAULT, options)))


class BlockingSpace:
    """A space with blocking methods.

    The object stores only the space's address, so it works in all threads, after a fork, and after pickling.
    """

    def __init__(self, name: str | int = DEFAULT, **options: Unpack[Options]) -> None:
        self._address = address_of(name, options)
        self._options = options

    def __repr__(self) -> str:
        return f"<BlockingSpace {self._address.name}>"

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle only the given options. A token from a file or the environment is read again by the other process."""
        return partial(BlockingSpace, **self._options), (self._address.name,)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the session now, unless it is in use. The next call begins another one."""
        this_process.spaces().close(self._address)

    def _run[T](self, action: Callable[[Space], Awaitable[T]]) -> T:
        with os_errors(self._address.name):
            return this_process.spaces().run(self._address, action)

    def stat(self, path: AnyPath, *, follow_symlinks: bool = True) -> Stat:
        return self._run(lambda space: space.stat(path, follow_symlinks=follow_symlinks))

    def exists(self, path: AnyPath) -> bool:
        return self._run(lambda space: space.exists(path))

    def scandir(self, path: AnyPath = "") -> dict[str, Stat]:
        return self._run(lambda space: space.scandir(path))

    def listdir(self, path: AnyPath = "") -> list[str]:
        return self._run(lambda space: space.listdir(path))

    def mkdir(self, path: AnyPath, *, parents: bool = False, exist_ok: bool = False) -> None:
        self._run(lambda space: space.mkdir(path, parents=parents, exist_ok=exist_ok))

    def rename(self, source: AnyPath, target: AnyPath, *, replace: bool = True) -> None:
        self._run(lambda space: space.rename(source, target, replace=replace))

    def copy(self, source: AnyPath, target: AnyPath) -> None:
        self._run(lambda space: space.copy(source, target))

    def remove(self, path: AnyPath, *, if_unchanged: Stat | None = None) -> None:
        self._run(lambda space: space.remove(path, if_unchanged=if_unchanged))

    def rmdir(self, path: AnyPath) -> None:
        self._run(lambda space: space.rmdir(path))

    def rmtree(self, path: AnyPath) -> None:
        self._run(lambda space: space.rmtree(path))

    def read_bytes(self, path: AnyPath) -> bytes:
        return self._run(lambda space: space.read_bytes(path))

    def write_bytes(self, path: AnyPath, data: bytes | bytearray | memoryview) -> None:
        self._run(lambda space: space.write_bytes(path, data))

    def open(
        self,
        path: AnyPath,
        mode: str = "r",
        *,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> IO[Any]:
        """As the built-in ``open``, with the modes r, w, x and a, for text or with b."""
        kind: Any = binary_mode(mode)
        stream, loop = self._run(lambda space: space.open(path, kind)), this_process.spaces().loop
        file = ReadFile(loop, stream) if kind == "rb" else WrittenFile(loop, stream, kind)
        return cast("IO[Any]", file if "b" in mode else wrap(file, encoding, errors, newline))
