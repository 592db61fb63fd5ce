"""Asks a running mount through its control socket; ``controlsocket`` describes the requests and the answers.

Every ``cv status`` and ``cvumount`` imports this module. It must stay quick to import: no trio, no structlog.
"""

import json
import os
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from cloudverge_protocol.errors import Code, Unavailable, make_error

ANSWER_TIMEOUT_S: Final = 30.0  # between two lines

Status = dict[str, Any]


def ask(
    path: Path, do: str, timeout_s: float = ANSWER_TIMEOUT_S, arguments: Mapping[str, object] | None = None
) -> Iterator[Status]:
    """The answers of the mount whose control socket is ``path``. Raises its error, or Unavailable if it ends first."""
    answer: Status = {}
    with socket.socket(socket.AF_UNIX) as client, client.makefile("rb") as lines:
        client.settimeout(timeout_s)
        try:
            client.connect(os.fspath(path))
            client.sendall(json.dumps({"do": do, **(arguments or {})}).encode() + b"\n")
            for line in lines:
                answer = json.loads(line)
                if "error" in answer:
                    raise make_error(answer["code"], answer["error"])
                yield answer
            if not answer or answer.keys() == {"progress"} or (do == "sync" and not answer.get("done")):
                raise Unavailable(Code.UNREACHABLE, "the mount ended before it had answered")
        except TimeoutError:
            raise Unavailable(Code.TIMEOUT, f"the mount did not answer within {timeout_s:g} s") from None
        except OSError as error:
            raise Unavailable(Code.UNREACHABLE, f"the mount does not answer: {error.strerror}") from None
