"""The settings of the metaserver (see ``cloudverge_wire.arguments``)."""

import json
from pathlib import Path
from typing import Final, Self

from pydantic import Field, field_validator, model_validator

from cloudverge_protocol.retention import retention_of
from cloudverge_wire.arguments import DatabaseSettings, settings_config
from cloudverge_wire.listen import TlsFiles

# The settings that all metaservers take from the first one. Whichever of them leads, or is the home of a space, must
# decide in the same way.
_SHARED: Final = {
    "replicas",
    "lease_s",
    "delete_grace_s",
    "settle_s",
    "lost_after_s",
    "audit_days",
    "pause_thinning",
}


class MetaSettings(DatabaseSettings):
    """Manage the names, attributes and chunks of a CloudVerge cluster."""

    model_config = settings_config("metaserver")

    name: str = Field(
        "",
        pattern=r"^[!-~]{0,255}$",
        description="name of a further metaserver, which works beside the first one and takes its settings; "
        "of those with the same name, or without one, one is active and the others stand by",
    )
    advertise_host: str = Field(
        "", description="address at which other metaservers and mounts reach this server, if not --host"
    )
    frame_port: int = Field(0, ge=0, le=65535, description="port of the frame listener (0: any free one)")
    auth_url: str = Field(description="URL of auth")
    join_token_file: Path = Field(description="file (0600) with the join token of the cluster's servers")
    cluster_id: str = Field("", description="32 hex digits; the database must belong to this cluster")
    mark_file: Path | None = Field(
        None,
        description="file that records the state of the database, so that an older copy is refused at the start",
    )
    replicas: int = Field(2, ge=1, le=8, description="number of copies of file contents in new spaces")
    lease_s: float = Field(
        10.0, gt=0.5, le=3600, description="seconds after which a lease expires unless renewed"
    )
    delete_grace_s: float = Field(30.0, ge=0, description="seconds to keep a chunk after its last use")
    settle_s: float = Field(
        15.0, ge=0, description="seconds to wait for a replica that missed a seal, before it is replaced"
    )
    lost_after_s: float = Field(
        300.0, gt=0, description="seconds without a heartbeat after which a server's replicas are replaced"
    )
    audit_days: float | None = Field(
        None,
        ge=0,
        description="days to keep the log of changes (0: forever; default: 730, or 0 if begun with release 1 or 2)",
    )
    retention: str = Field(
        "",
        description="which earlier states to keep, for spaces without a rule of their own (none: nothing); it is "
        "stored in the database when it changes, and stays without this option; a time for the trash that was set on "
        "the page wins",
    )
    pause_thinning: bool = Field(False, description="delete no history for an hour after the start")
    links_port: int = Field(
        0,
        ge=0,
        le=65535,
        description="extra port for links in browsers (0: none); without a certificate on loopback only, for a proxy",
    )
    links_certificate: Path | None = Field(None, description="certificate (PEM) that browsers trust")
    links_key: Path | None = Field(None, description="private key (PEM) of this certificate")

    @field_validator("retention")
    @classmethod
    def _check_retention(cls, text: str) -> str:
        if text:
            retention_of(text)
        return text

    @model_validator(mode="after")
    def _check_links(self) -> Self:
        if bool(self.links_certificate) != bool(self.links_key):
            raise ValueError("--links-certificate and --links-key belong together: one is missing")
        return self

    @property
    def shared(self) -> str:
        """The settings that all metaservers of a cluster must have in common, as JSON."""
        return self.model_dump_json(include=_SHARED)

    def with_shared(self, shared: str) -> Self:
        """A copy of these settings, with the ``shared`` ones of the first metaserver."""
        return self.model_copy(update=json.loads(shared))

    @property
    def links_tls(self) -> TlsFiles | None:
        """The certificate for browsers, if there is one."""
        if self.links_certificate and self.links_key:
            return TlsFiles(None, self.links_certificate, self.links_key)
        return None
