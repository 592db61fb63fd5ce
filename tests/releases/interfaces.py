"""The stored lists of released interfaces, and how they are made.

After adding a commit to ``RELEASES``, run as root: ./dev run python -m tests.releases.interfaces
"""

import contextlib
import re
import subprocess
import tempfile
from pathlib import Path

import httpx

from tests.releases.installed import FIRST, RELEASES, WITH_MAIL, WITH_OFFSITE, install
from tests.releases.itemhousehold import household_of

HERE = Path(__file__).parent
LIVE = ("json ", "route ")  # kinds of lines that need a running cluster
OF_ACCOUNTS = (
    "whoami",
    "space list",
    "member list team",
    "grants",
    "links",
    "admin user list",
    "admin invite list",
)
LISTINGS = (
    *OF_ACCOUNTS,
    "profiles",
    "devices",
    "admin policy",
    "admin log",
    "who cloud/shared",
    "why cloud/shared bob",
    "log cloud/shared",
)
OF_HISTORY = ("history cloud/thesis/text", "trash cloud", "snapshots cloud/thesis", "conflicts cloud")
SINCE_MAIL = ("admin mail show", "admin directory", "who cloud/offer", "why cloud/offer bob")


def stored(release, *, live):
    lines = (HERE / "data" / f"{release}.txt").read_text().splitlines()
    return {line for line in lines if line.startswith(LIVE) == live}


def static_lines(programs):
    commands = ([programs / "python", "-P", HERE / script] for script in ("describe.py", "pythonnames.py"))
    return {line for command in commands for line in subprocess.check_output(command, text=True).splitlines()}


def live_lines(household, answers):
    """The keys in the output of commands, and the routes with their keys. The laptop must be mounted."""
    ann, cluster = household.laptop, household.cluster
    answers = answers | {"up": cluster.report, "status": ann.status()}
    answers |= {words: listing(ann, words) for words in LISTINGS}
    if household.has_history:
        answers |= {
            words: listing(ann, words) for words in (*OF_HISTORY, "doctor cloud", "doctor cloud/shared/text")
        }
        answers |= {verb: ann.json(verb, *household.at) for verb in ("nodes", "repairs")}
    if household.release in WITH_OFFSITE:
        answers |= {
            words: ann.json(*words.split(), *household.at) for words in ("offsite list", "bucket list")
        }
        answers |= {"2fa status": ann.json("2fa", "status")}
    if household.release in WITH_MAIL:
        answers |= {words: listing(ann, words) for words in SINCE_MAIL}
        answers |= {verb: ann.json(verb, *household.at) for verb in ("copies", "metaservers")}
    lines = {f"json cv {words}: {key}" for words, answer in answers.items() for key in keys(answer)}
    for server in ("auth", "metaserver-1", "chunkserver-1"):
        document = httpx.get(
            f"{cluster.server(server)['url']}/openapi.json", trust_env=False, timeout=60
        ).json()
        lines |= {f"route {server.removesuffix('-1')} {route}" for route in routes(document)}
    return lines


def listing(device, words):
    return device.json(*(device.home / word if word.startswith("cloud") else word for word in words.split()))


def keys(value, path=""):
    if isinstance(value, list):
        for item in value:
            yield from keys(item, f"{path}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            yield f"{path}.{key}"
            yield from keys(item, f"{path}.{key}")


def routes(document):
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {re.sub(r'{.*?}', '{}', path)}"
            yield route
            yield from (
                f"{route} ?{each['name']}"
                for each in operation.get("parameters", [])
                if each["in"] == "query"
            )
            bodies = {status: body for status, body in operation["responses"].items() if status < "300"}
            for kind, body in (bodies | {"request": operation.get("requestBody", {})}).items():
                schema = body.get("content", {}).get("application/json", {}).get("schema", {})
                yield from (f"{route} {kind} {key}" for key in schema_keys(schema, document))


def schema_keys(schema, document, path=""):
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    for choice in schema.get("anyOf", []):
        yield from schema_keys(choice, document, path)
    if schema.get("items"):
        yield from schema_keys(schema["items"], document, f"{path}[]")
    for key, below in schema.get("properties", {}).items():
        yield f"{path}.{key}"
        yield from schema_keys(below, document, f"{path}.{key}")


def record(release, folder):
    programs = install(release, folder)
    with contextlib.closing(household_of(release, programs)) as household:
        household.fill()
        lines = static_lines(programs) | live_lines(household, household.answers)
    # The second release renamed modules. Where the two differ, it holds.
    kept = [line for line in sorted(lines) if release != FIRST or not line.startswith("module ")]
    (HERE / "data" / f"{release}.txt").write_text("\n".join(kept) + "\n")


if __name__ == "__main__":
    for name in RELEASES:
        if not (HERE / "data" / f"{name}.txt").exists():
            with tempfile.TemporaryDirectory() as scratch:
                record(name, Path(scratch))
