"""fsspec, pandas and pyarrow on a real cluster, beside a mount."""

import gzip
import os

import fsspec
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from cloudverge_client.api.blocking import BlockingSpace

TABLE = pd.DataFrame({"year": [2025, 2025, 2026], "town": ["Ulm", "Köln", "Graz"]})


@pytest.fixture
def fs(options):
    return fsspec.filesystem("cloudverge", **options)


@pytest.fixture
def top(space_name, folder):
    return f"cloudverge://{space_name}/{folder}"


@pytest.mark.parametrize(
    "name", ["t.parquet", "t.feather", "t.csv", "t.csv.gz", "t.csv.zip", "a?b#%20.parquet"]
)
def test_pandas_reads_and_writes_beside_a_mount(top, options, mount, folder, name):
    kind = name.split(".")[1]
    read, more = getattr(pd, f"read_{kind}"), {"index": False} if kind == "csv" else {}
    getattr(TABLE, f"to_{kind}")(f"{top}/new/{name}", storage_options=options, **more)
    assert read(mount / folder / "new" / name).equals(TABLE)
    getattr(TABLE[:2], f"to_{kind}")(mount / folder / "new" / name, **more)
    assert read(f"{top}/new/{name}", storage_options=options).equals(TABLE[:2])


def test_pyarrow_writes_and_reads_a_dataset_with_its_own_threads(fs, space_name, folder, mount):
    path = f"{space_name}/{folder}/set"
    for _ in range(2):
        table = pa.Table.from_pandas(TABLE)
        pq.write_to_dataset(table, path, ["year"], filesystem=fs, existing_data_behavior="delete_matching")
    assert sorted(os.listdir(mount / folder / "set")) == ["year=2025", "year=2026"]
    found = pq.read_table(path, filesystem=fs, filters=[("year", "=", 2025)])
    assert found["town"].to_pylist() == ["Ulm", "Köln"]


def test_failed_blocks_of_fsspec_pandas_and_pyarrow_leave_the_old_contents(fs, top, options):
    class Unprintable:
        def __str__(self):
            raise ZeroDivisionError

    path, table = f"{top}/a", pa.Table.from_pandas(TABLE)
    fs.pipe_file(path, b"old")
    for compression in (None, "gzip"):
        for opener in (fs.open, lambda *both, **more: fsspec.open(*both, **more, **options)):
            with pytest.raises(ZeroDivisionError), opener(path, "w", compression=compression) as file:
                file.write("half")
                raise ZeroDivisionError
    with pytest.raises(ZeroDivisionError):
        pd.DataFrame({"a": ["half", Unprintable()]}).to_csv(path, storage_options=options, chunksize=1)
    with pytest.raises(ZeroDivisionError), pq.ParquetWriter(path[13:], table.schema, filesystem=fs) as writer:
        writer.write_table(table)
        raise ZeroDivisionError
    assert fs.cat_file(path) == b"old"


def test_closing_a_compressed_file_stores_it(fs, top):
    with fs.open(f"{top}/a.gz", "w", compression="infer") as file:
        file.write("text")
    assert gzip.decompress(fs.cat_file(f"{top}/a.gz")) == b"text"
    assert fs.read_text(f"{top}/a.gz", compression="infer") == "text"


def test_ranges_count_from_both_ends(fs, top):
    fs.pipe_file(f"{top}/a", b"0123456789")
    ranges = [(2, 4), (-3, None), (None, -8), (5, 2), (8, 99)]
    assert [fs.cat_file(f"{top}/a", *each) for each in ranges] == [b"23", b"789", b"01", b"", b"89"]
    assert fs.tail(f"{top}/a", 2) == b"89"


def test_a_move_keeps_the_file_and_never_removes_its_only_name(ann, fs, top, folder):
    fs.pipe_file(f"{top}/a/f", b"data")
    ino = fs.info(f"{top}/a/f")["ino"]
    fs.mv(f"{top}/a", f"{top}/b/c", recursive=True)
    fs.mv(f"{top}/b/c/f", f"{top}/b")
    fs.mv(f"{top}/b/f", f"{top}/b/")
    for source, target in ((f"{top}/b/f*", f"{top}/b/"), (f"{top}/b/f", f"{ann.space}/{folder}/b/f")):
        with pytest.raises(OSError, match="onto itself"):
            fs.mv(source, target)
    assert [each["ino"] for each in fs.find(top, detail=True).values()] == [ino]


def test_removing_takes_an_existing_name_literally_and_follows_no_symlink(fs, top, mount, folder):
    fs.pipe({f"{top}/{name}": b"" for name in ("a[1]", "a1", "b1", "real/f")})
    (mount / folder / "link").symlink_to("real")
    (mount / folder / "real/up").symlink_to("..")
    assert len(fs.find(top)) == 6
    fs.rm([f"{top}/a[1]", f"{top}/link", f"{top}/b*"], recursive=True)
    assert sorted(os.listdir(mount / folder)) == ["a1", "real"]
    assert fs.isfile(f"{top}/real/f")


def test_the_top_lists_the_spaces_and_files_are_copied_between_them(fs, top, ann, space_name):
    ann.ask("POST", "/v1/spaces", name="other")
    assert {"other", space_name} <= set(fs.ls("cloudverge://", detail=False))
    fs.pipe_file(f"{top}/a", b"data")
    fs.mv(f"{top}/a", "other/b/a")
    assert (fs.cat_file("other/b/a"), fs.exists(f"{top}/a"), fs.exists("none/a")) == (b"data", False, False)


def test_an_error_is_not_taken_for_a_missing_file(fs, top, ann, monkeypatch):
    stranger = fsspec.filesystem("cloudverge", server=ann.cluster.report["auth_url"], token="cvt_wrong")
    for ask in (stranger.exists, stranger.isfile, stranger.isdir):
        with pytest.raises(PermissionError):
            ask(top)

    def scandir(space, path):
        if path.endswith("/below"):
            raise TimeoutError
        return original(space, path)

    original = BlockingSpace.scandir
    fs.pipe_file(f"{top}/below/a", b"")
    monkeypatch.setattr(BlockingSpace, "scandir", scandir)
    with pytest.raises(TimeoutError):
        fs.find(top)


def test_unknown_options_and_transactions_are_refused(fs, top):
    with pytest.raises(TypeError, match="tokenfile"):
        fsspec.filesystem("cloudverge", tokenfile="a")
    with pytest.raises(NotImplementedError), fs.transaction:
        fs.pipe_file(f"{top}/a", b"")
    assert fs.ls(top) == []


def test_a_tilde_is_refused_because_pyarrow_makes_another_space_of_it(
    fs, options, space, space_name, folder, monkeypatch
):
    monkeypatch.setenv("HOME", f"/{space_name}/{folder}")
    table = pd.DataFrame({"year": [1, 2], "count": [3, 4]})
    with pytest.raises(OSError, match="name of a space"):
        table.to_parquet("cloudverge://~/set", partition_cols=["year"], storage_options=options)
    with pytest.raises(OSError, match="name of a space"):
        table.to_parquet("~/set", partition_cols=["year"], filesystem=fs)
    assert space.listdir(folder) == []


@pytest.mark.filterwarnings("ignore::UserWarning")  # zarr's, about its own formats
def test_zarr_and_xarray_take_a_url(top, options):
    import xarray
    import zarr

    zarr.create_array(f"{top}/a", shape=(20, 20), chunks=(10, 10), dtype="i4", storage_options=options)[:] = 7
    assert zarr.open_array(f"{top}/a", mode="r", storage_options=options)[:].sum() == 2800
    data = xarray.Dataset({"rain": ("day", [1.5, 0.0])})
    for mode in ({"mode": "w"}, {"mode": "w"}, {"append_dim": "day"}):
        data.to_zarr(f"{top}/b", storage_options=options, **mode)
    assert xarray.open_zarr(f"{top}/b", storage_options=options).rain.values.tolist() == [1.5, 0.0] * 2


@pytest.mark.filterwarnings(
    "ignore:unclosed file:ResourceWarning"
)  # fsspec does not close the file of its cache
@pytest.mark.parametrize("size", [0, 12_000_000])
def test_blockcache_reads_parts_and_keeps_them(fs, top, options, tmp_path, size):
    fs.pipe_file(f"{top}/f", data := os.urandom(size))
    for start in (size // 2, 0, 0):
        chained = fsspec.open(
            f"blockcache::{top}/f", cloudverge=options, blockcache={"cache_storage": str(tmp_path)}
        )
        with chained as file:
            file.seek(start)
            assert file.read() == data[start:]
    assert not size or data in [path.read_bytes() for path in tmp_path.iterdir() if path.is_file()]
