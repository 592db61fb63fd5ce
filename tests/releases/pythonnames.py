"""Prints the Python names of docs/API.md with their signatures, one fact on each line.

The Python of a release or of this tree runs this file. A compatible change only adds lines: a new optional argument
or a new default does, but a new required argument, another order, another name or another default removes one.
"""

import contextlib
import dataclasses
import inspect
import pkgutil
import typing
from inspect import Parameter

OF_SPACES = "open read_bytes write_bytes stat exists listdir scandir mkdir rename copy remove rmdir rmtree"
NAMES = {
    "cloudverge_client": "connect list_spaces open_space BlockingSpace",
    "cloudverge_client:BlockingSpace": f"{OF_SPACES} close __enter__ __exit__",
    "cloudverge_client:Space": OF_SPACES,
    "cloudverge_client:Stat": "size mode mtime_ns ctime_ns ino is_file is_dir is_symlink",
    "cloudverge_client:Reader": "read read_at seek tell closed aclose __aenter__ __aexit__",
    "cloudverge_client:Writer": "write tell closed discard aclose __aenter__ __aexit__",
    "cloudverge_client.fsspec": "CloudVergeFileSystem",
    "cloudverge_client.fsspec:CloudVergeFileSystem": "open info ls walk exists isfile isdir modified mkdir makedirs "
    "rmdir rm mv cat_file pipe_file cp_file rm_file",
}


def signature_lines(name, function):
    """Each way to call it by position, each keyword, and each default."""
    parameters = [each for each in inspect.signature(function).parameters.values() if each.name != "self"]
    positional = [each for each in parameters if each.kind <= Parameter.POSITIONAL_OR_KEYWORD]
    named = [each for each in parameters if each.kind == Parameter.KEYWORD_ONLY]
    required = [f"{each.name}=" for each in named if each.default is Parameter.empty]
    awaited = "await " if inspect.iscoroutinefunction(function) else ""
    for count in range(sum(each.default is Parameter.empty for each in positional), len(positional) + 1):
        yield f"{awaited}{name}({', '.join([each.name for each in positional[:count]] + required)})"
    for each in parameters:
        if each.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY):
            yield f"{name} keyword {each.name}"
        if each.default is not Parameter.empty:
            yield f"{name} default {each.name}={each.default!r}"
        if each.kind == Parameter.VAR_KEYWORD:
            yield from (f"{name} keyword {key}" for key in further_keywords(each.annotation))


def further_keywords(annotation):
    if typing.get_origin(annotation) is typing.Unpack:
        return typing.get_args(annotation)[0].__annotations__
    return ["**"]


def lines_of(place, word):
    owner, name = pkgutil.resolve_name(place), f"{place.replace(':', '.')}.{word}"
    is_field = dataclasses.is_dataclass(owner) and word in owner.__dataclass_fields__
    if is_field or not callable(found := getattr(owner, word)):
        return [f"{name} is an attribute"]
    return signature_lines(name, found.__init__ if inspect.isclass(found) else found)


def lines():
    for place, words in NAMES.items():
        for word in words.split():
            with contextlib.suppress(ImportError, AttributeError):  # the comparison names what is missing
                yield from (f"python {line}" for line in lines_of(place, word))


if __name__ == "__main__":
    print("\n".join(sorted(set(lines()))))
