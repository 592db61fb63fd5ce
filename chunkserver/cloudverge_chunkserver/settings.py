"""The settings of a chunkserver (see ``cloudverge_wire.arguments``)."""

from pathlib import Path

from pydantic import Field

from cloudverge_wire.arguments import ServerSettings, settings_config


class Settings(ServerSettings):
    """Store file contents of a CloudVerge cluster on this machine."""

    model_config = settings_config("chunkserver")

    data_dir: Path = Field(description="folder for chunks and for this server's identity")
    metaserver_url: str = Field(description="URL of the metaserver, such as http://127.0.0.1:7422")
    auth_url: str = Field("", description="URL of auth, which names further metaservers if that one is down")
    join_token_file: Path = Field(description="file (0600) with the cluster's join token")
    frame_port: int = Field(0, ge=0, le=65535, description="port of the frame listener (0: any free one)")
    advertise_host: str = Field(
        "", description="address at which other machines reach this server, if not --host"
    )
    capacity_bytes: int = Field(
        0, ge=0, description="bytes to use at most, with a reserve of up to 128 MiB (0: the whole disk)"
    )
    reserve_bytes: int = Field(
        -1, ge=-1, description="bytes to keep free for cleaning (-1: 128 MiB, or an eighth of a small disk)"
    )
    bucket_file: Path | None = Field(
        None, description="file (0600) of a bucket: be a gateway to it, and store nothing on this machine"
    )
    rack: str = Field("", description="name of the rack; copies are stored in different racks")
    scrub_bytes_per_s: int = Field(
        8 * 1024 * 1024, ge=0, description="bytes per second to check in the background (0: none)"
    )
