"""The problems of the cluster, as the metaserver tells them. The thresholds are those of the rules for Prometheus."""

import re
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from cloudverge_host import systemcas
from cloudverge_protocol.translation import N_

TOO_OLD_S: Final = 2 * 86_400
LOW_SHARE: Final = 0.1
WITHIN_S: Final = 15.0


class Health(NamedTuple):
    """The result of one check of the cluster.

    ``problems``: a sentence for each, under a key that stays the same while it lasts. ``is_known``: the list is
    complete.
    """

    problems: dict[str, str]
    is_known: bool = True


def problems_in(told: Mapping[str, Any], metrics: str, now_s: float) -> dict[str, str]:
    """The problems in the metaserver's answers to ``/v1/servers`` and ``/metrics``. Pure."""
    found = {re.split("[:(0-9]", each)[0]: f"{each[:1].upper()}{each[1:]}." for each in told["problems"]}
    for server in told["servers"]:
        name, state = server["label"] or server["name"], server["state"]
        is_low = state == "up" and server["free_bytes"] < LOW_SHARE * server["capacity_bytes"]
        if state == "silent":
            found[f"silent {server['id']}"] = N_(
                "There is no answer from %(name)s: start it, or see cv nodes.", name=name
            )
        elif (state == "full" or is_low) and not server["bucket"]:
            found[f"{'low' if is_low else 'full'} {server['id']}"] = (
                N_("The disk of %(name)s is almost full: delete files, or see cv add-disk.", name=name)
                if is_low
                else N_("The disk of %(name)s is full: delete files, or see cv add-disk.", name=name)
            )
    backup = told["backup"]
    age_s = backup["set_up_for_s"] if backup["age_s"] is None else backup["age_s"]
    if backup["is_set_up"] and age_s > TOO_OLD_S:
        found["backup"] = N_(
            "There is no complete backup of the last two days: see cv offsite list on the server."
        )
    daily = re.search(r"^cloudverge_backup_timestamp_seconds (\S+)", metrics, re.MULTILINE)
    if daily and 0 < float(daily[1]) < now_s - TOO_OLD_S:
        found["metadata"] = N_(
            "The last backup of the metadata is more than two days old: see cv status on the server."
        )
    return found


class Probe:
    """Asks the metaservers for the cluster's problems. ``urls`` returns their URLs, the configured one first."""

    def __init__(self, urls: Callable[[], Sequence[str]], join_token: str, ca_pem: str) -> None:
        self._urls, self._join_token, self._ca_pem = urls, join_token, ca_pem

    async def look(self) -> Health:
        """Ask the metaservers in turn, until one answers."""
        import httpx

        found: dict[str, str] = {}
        trust = (
            ssl.create_default_context(cadata=self._ca_pem) if self._ca_pem else systemcas.client_context()
        )
        headers = {"authorization": f"Bearer {self._join_token}"}
        async with httpx.AsyncClient(
            verify=trust, headers=headers, timeout=WITHIN_S, trust_env=False
        ) as http:
            for url in filter(None, self._urls()):
                with suppress(httpx.HTTPError, ValueError):
                    told = (await http.get(f"{url}/v1/servers")).raise_for_status().json()
                    metrics = (await http.get(f"{url}/metrics")).text
                    return Health(found | problems_in(told, metrics, time.time()), told["is_known"])
                found[url] = N_(
                    "The metaserver at %(url)s does not answer: see cv status on its machine.", url=url
                )
        return Health(found, is_known=False)
