"""The dates in XMP, IPTC and AVI, from the real program in the real sandbox."""

import calendar
import io
import os
import struct
import zlib
from contextlib import aclosing

import pytest
import pytest_trio
from PIL import ExifTags, Image, PngImagePlugin

from cloudverge_web.extraction import Extraction, Facts
from cloudverge_web.sandbox import Sandbox
from tests.fixtures.needs import needs
from tests.web.documents import Stored

pytestmark = [pytest.mark.trio, needs("bwrap")]
CREATED = 'photoshop:DateCreated="2018-02-03T12:30:05+01:00"'
CREATED_S = calendar.timegm((2018, 2, 3, 12, 30, 5))


@pytest_trio.trio_fixture
async def read(tmp_path):
    async with aclosing(Extraction(Sandbox(tmp_path / "cluster"))) as extraction:

        async def facts(data, ending="jpg"):
            files = data if isinstance(data, Stored) else Stored(data)
            return await extraction.facts(files, f"a.{ending}".encode(), files.inode)

        yield facts


def xmp(attributes="", elements=""):
    return (
        '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
        '<rdf:Description xmlns:photoshop="http://ns.adobe.com/photoshop/1.0/" xmlns:xap="http://ns.adobe.com/xap/1.0/"'
        f' xmlns:exif="http://ns.adobe.com/exif/1.0/" {attributes}>{elements}</rdf:Description></rdf:RDF></x:xmpmeta>'
    ).encode()


def saved(kind="JPEG", image=None, **options):
    written = io.BytesIO()
    (image or Image.new("RGB", (64, 48))).save(written, kind, **options)
    return written.getvalue()


def jpeg(tags, attributes, iptc):
    exif = Image.Exif()
    exif[ExifTags.IFD.Exif] = tags
    fields = b"".join(
        struct.pack(">BBBH", 28, 2, key, len(text)) + text.encode() for key, text in iptc.items()
    )
    segment = b"Photoshop 3.0\08BIM\4\4\0\0" + struct.pack(">L", len(fields)) + fields
    data = saved(exif=exif, xmp=xmp(" ".join(f'{name}="{text}"' for name, text in attributes.items())))
    return data[:2] + b"\xff\xed" + struct.pack(">H", len(segment) + 2) + segment + data[2:]


@pytest.mark.slow
async def test_each_format_gives_the_date_of_its_xmp_without_being_read_whole(read):
    noise, packet = Image.frombytes("RGB", (1200, 900), os.urandom(3 * 1200 * 900)), xmp(CREATED)
    texts = PngImagePlugin.PngInfo()
    texts.add_itxt("XML:com.adobe.xmp", packet, zip=True)
    png, gif, chunk = saved("png", noise), saved("gif", noise), b"iTXtXML:com.adobe.xmp\0\0\0\0\0" + packet
    behind_pixels = struct.pack(">L", len(chunk) - 4) + chunk + struct.pack(">L", zlib.crc32(chunk))
    extension = b"!\xff\x0bXMP DataXMP" + packet + bytes([1, *range(255, -1, -1), 0])
    for ending, data in (
        *((kind, saved(kind, noise, xmp=packet)) for kind in ("jpeg", "webp", "avif")),
        ("tiff", saved("tiff", noise, tiffinfo={700: packet})),
        ("png", saved("png", noise, pnginfo=texts)),
        ("png", png[:-12] + behind_pixels + png[-12:]),
        ("gif", gif[: 13 + 768] + extension + gif[13 + 768 :]),  # after the header and the palette
    ):
        files = Stored(data)
        assert await read(files, ending) == Facts("", CREATED_S, 1200, 900), ending
        assert files.read_bytes <= 400_000 < len(data), ending


async def test_the_date_of_the_scene_comes_before_that_of_the_scanner_and_exif_before_xmp_and_iptc(read):
    tags, attributes, iptc = {}, {}, {}
    worst_first = (
        (iptc, 62, "{}0101"),
        (attributes, "xap:CreateDate", "{}-01-01"),
        (attributes, "exif:DateTimeDigitized", "{}-01-01"),
        (tags, ExifTags.Base.DateTimeDigitized, "{}:01:01 00:00:00"),
        (iptc, 55, "{}0000"),
        (attributes, "photoshop:DateCreated", "{}"),
        (attributes, "exif:DateTimeOriginal", "{}-01"),
        (tags, ExifTags.Base.DateTimeOriginal, "{}:01:01 00:00:00"),
    )
    for year, (place, key, form) in enumerate(worst_first, 1981):
        place[key] = form.format(year)
        assert (await read(jpeg(tags, attributes, iptc))).taken_s == calendar.timegm((year, 1, 1, 0, 0, 0)), (
            key
        )


async def test_a_time_stays_that_of_the_local_clock_and_an_empty_one_hides_no_other(read):
    unset = {ExifTags.Base.DateTimeOriginal: "0000:00:00 00:00:00"}
    data = jpeg(unset, {"photoshop:DateCreated": ""}, {55: "20180203", 60: "123005-0800"})
    assert (await read(data)).taken_s == CREATED_S
    for written, second in (("12:30+01:00", 0), ("12:30:05.25Z", 5), ("12:30:05-08:00", 5)):
        packet = xmp(elements=f"<xap:CreateDate>2018-02-03T{written}</xap:CreateDate>") + b"\0\0"
        assert (await read(saved(xmp=packet))).taken_s == CREATED_S - 5 + second, written
    assert (await read(saved("webp", exif=b"damaged", xmp=xmp(CREATED)), "webp")).taken_s == CREATED_S


async def test_damaged_xmp_entities_and_the_dates_of_other_things_give_a_picture_without_a_date(read):
    for packet in (
        b"\xff<<",
        b'<?xml version="1.0" encoding="unknown"?><a/>',
        b'<!DOCTYPE x [<!ENTITY a "2018">]>' + xmp('photoshop:DateCreated="&a;"'),
        xmp('xap:ModifyDate="2018-02-03" photoshop:DateCreated="2999"'),
        xmp(elements=f"<Pantry><rdf:Bag><rdf:li><rdf:Description {CREATED}/></rdf:li></rdf:Bag></Pantry>"),
    ):
        assert await read(saved(xmp=packet)) == Facts("", None, 64, 48), packet


async def test_the_avi_file_of_a_camera_gives_its_date(read):
    def chunk(kind, content):
        return kind + struct.pack("<L", len(content)) + content + bytes(len(content) % 2)

    frames = chunk(b"LIST", b"movi" + bytes(1_000_001))
    for header, trailer, taken_s in (
        (chunk(b"IDIT", b"SAT FEB 03 12:30:05 2018\n\0"), b"", CREATED_S),
        (chunk(b"IDIT", b"Sat Feb  3 12:30:05 2018\n\0"), b"", CREATED_S),
        (chunk(b"IDIT", b"2018/02/03 12:30:05\0"), b"", CREATED_S),
        (b"", chunk(b"LIST", b"INFO" + chunk(b"ICRD", b"2018-02-03 12:30:05\0")), CREATED_S),
        (chunk(b"IDIT", b"unknown"), b"", None),
    ):
        files = Stored(chunk(b"RIFF", b"AVI " + chunk(b"LIST", b"hdrl" + header) + frames + trailer))
        assert await read(files, "avi") == Facts("", taken_s), header
        assert files.read_bytes <= 400_000
