"""Programs can give a file or folder the name ``.snapshots``."""


def test_a_real_file_or_folder_takes_the_place_of_the_earlier_states(space, folder):
    ways = {
        "mkdir": space.mkdir,
        "file": lambda path: space.write_bytes(path, b"1"),
        "inside": lambda path: space.write_bytes(f"{path}/TestOne", b"1"),
        "rename": lambda path: space.rename(f"{folder}/source", path, replace=False),
        "copy": lambda path: space.copy(f"{folder}/mkdir", path),
    }
    space.write_bytes(f"{folder}/source", b"1")
    for name, create in ways.items():
        space.mkdir(f"{folder}/{name}")
        create(f"{folder}/{name}/.snapshots")
        assert space.listdir(f"{folder}/{name}") == [".snapshots"], name
        assert space.exists(f"{folder}/{name}/.cv-snapshots"), name
