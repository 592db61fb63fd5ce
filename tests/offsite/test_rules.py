"""The decisions of off-site backups, without a cluster."""

import codecs
import time
import traceback
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cloudverge_embedded.accesskeys import read_credentials
from cloudverge_metaserver.database.rows import pack_extents
from cloudverge_offsite import keeping, namespace, targets
from cloudverge_offsite.config import read_key
from cloudverge_offsite.encryptedtarget import Damaged, EncryptedTarget, RecoveryKey
from cloudverge_offsite.filling import choose
from cloudverge_offsite.flags import chosen_head
from cloudverge_offsite.formats import PARTIAL_MAX, Head, Piece, cover, head_name
from cloudverge_protocol import ranges
from cloudverge_protocol.errors import Refused
from cloudverge_protocol.extents import Extent

DAY_S, PAGE = 24 * 3600, 4096
sets = st.lists(st.tuples(st.integers(0, 60), st.integers(0, 60))).map(ranges.merged)


def bytes_in(some):
    return {byte for start, end in some for byte in range(start, end)}


def head(at_s, lacking=0):
    return Head(1, head_name(at_s), "cluster", at_s, "", (), (), 0, 0, lacking)


@given(sets, sets)
def test_ranges_behave_like_sets_of_bytes(one, other):
    assert bytes_in(ranges.common(one, other)) == bytes_in(one) & bytes_in(other)
    assert bytes_in(ranges.without(one, other)) == bytes_in(one) - bytes_in(other)


@given(sets)
def test_portions_have_all_bytes_and_begin_with_pages(some):
    pages = ranges.whole_pages([(start * 3000, end * 3000) for start, end in some])
    portions = list(ranges.portions(pages, 8 * PAGE))
    assert ranges.merged(each for portion in portions for each in portion) == pages
    assert all(ranges.size_of(portion) <= 8 * PAGE and not portion[0][0] % PAGE for portion in portions)


def test_an_object_of_which_less_than_half_is_needed_is_the_last_choice():
    old, new = Piece("old", 0, 1, ((0, 100),)), Piece("new", 0, 1, ((0, 40),))
    assert cover([(0, 40)], [old], only_dense=True) == ([], [(0, 40)])
    assert cover([(0, 40)], [old]) == ([old], [])
    assert cover([(0, 40)], [old, new]) == ([new], [])


def test_two_years_of_daily_backups_leave_days_weeks_and_months():
    heads = []
    for day in range(730):
        heads.append(head(1_800_000_000 + day * DAY_S))
        heads = [each for each in heads if each not in keeping.expired(heads, keeping.DEFAULT)]
    ages = [round((heads[-1].taken_at_s - each.taken_at_s) / DAY_S) for each in reversed(heads)]
    assert ages[:7] == list(range(7))
    assert len({time.localtime(each.taken_at_s)[:2] for each in heads}) == 12
    assert len(heads) < 23


def test_incomplete_backups_never_push_out_the_last_complete_one():
    heads = [head(0), *(head(day * DAY_S, lacking=1) for day in range(1, 4))]
    assert keeping.expired(heads, dict.fromkeys(keeping.DEFAULT, 0)) == heads[1:3]


def test_the_last_backup_from_before_each_unfinished_upload_stays():
    video, image = (1, 10), (1, 11)
    uploads = [(), (), (video,), (video,), (video, image), (video, image)]
    heads = [replace(head(day * DAY_S), partial_files=each) for day, each in enumerate(uploads)]
    assert keeping.expired(heads, {"last": 1}) == [heads[0], heads[2], heads[4]]
    assert keeping.expired([*heads, head(9 * DAY_S)], {"last": 1}) == heads


def kept_days(uploads):
    """The backups that are left if each day's run deletes what has expired."""
    heads = []
    for day, inos in enumerate(uploads):
        heads.append(replace(head(day * DAY_S), partial_files=tuple((1, ino) for ino in inos)))
        expired = {each.name for each in keeping.expired(heads, {"last": 1})}
        heads = [each for each in heads if each.name not in expired]
    return [round((each.taken_at_s - head(0).taken_at_s) / DAY_S) for each in heads]


def test_thousands_of_unfinished_uploads_cost_no_other_file_its_whole_version():
    many = range(5000)
    assert kept_days([(), many, many, *[[*many, 9000]] * 3]) == [0, 2, 5]


def test_a_list_of_unfinished_uploads_that_was_cut_costs_no_whole_version():
    cut, beyond = range(PARTIAL_MAX), [PARTIAL_MAX + 1]
    assert kept_days([(), (), cut, cut, cut]) == [1, 2, 3, 4]
    assert kept_days([(), (), cut, cut, beyond]) == [1, 2, 3, 4]
    assert kept_days([(), (), cut, cut, ()]) == [4]


def test_rules_that_are_not_named_stay():
    assert keeping.changed(keeping.DEFAULT, "Daily = 2, yearly=1") == keeping.DEFAULT | {
        "daily": 2,
        "yearly": 1,
    }
    for wrong in ("daily=7d", "hourly=1", "daily=1,daily=2", "7", "daily=-1"):
        with pytest.raises(Refused):
            keeping.changed(keeping.DEFAULT, wrong)


def test_copies_go_to_different_disks_that_have_room():
    devices, free = ["a", "a", "b"], {"a": 100, "b": 15}
    assert [choose({}, devices, free, 10, 2, turn) for turn in range(2)] == [[0, 2], [1, 0]]
    assert choose({}, devices, free, 80, 1, 0) is None


@pytest.mark.parametrize(
    "text",
    [
        "[default]\r\naws_access_key_id = ID\r\naws_secret_access_key = a/b+c\r\n",
        "# aws_access_key_id=OLD\nexport AWS_SECRET_ACCESS_KEY='a/b+c'\nexport AWS_ACCESS_KEY_ID=\"ID\"",
        "Access key ID,Secret access key\r\nID,a/b+c\r\n",
        '{"AccessKeyId": "ID", "SecretAccessKey": "a/b+c"}',
        "access_key = ID\nsecret_key = a/b+c",
        "ID:a/b+c\n",
        "aws_access_key_id=ID\n    aws_secret_access_key=a/b+c\n",
        "AWSAccessKeyId=ID\r\nAWSSecretKey=a/b+c",
        "sep=;\nAccess key ID;Secret access key\n\nID;a/b+c\n;\n",
        '{"Credentials": {"AccessKeyId": "ID", "SecretAccessKey": "a\\/b\\u002bc", "SessionToken": null}}',
        "; of Ann\n[profile backups]\naws_access_key_id = ID # new\naws_secret_access_key = a/b+c",
        "User name,Password,Access key ID,Secret access key,Console login link\nann,,ID,a/b+c,https://x.example\n",
        '"Secret access key";"Access key ID"\r"a/b+c";"ID"\r',
        '{"AccessKey": {\n "UserName": "ann",\n "AccessKeyId": "ID",\n "SecretAccessKey": "a/b+c"}}',
        "[a]\naccess_key=A\nsecret_key=B\naws_session_token=C\n[default]\naccess_key\xa0=\xa0ID\nsecret_key=a/b+c",
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
def test_access_keys_are_read_as_tools_and_consoles_save_them(tmp_path, text, encoding):
    (tmp_path / "file").write_bytes(text.encode(encoding))
    assert read_credentials(tmp_path / "file") == ("ID", "a/b+c")


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("access_key=\x1b[32mID\nsecret_key=S", "invalid characters"),
        ("access_key=ID\nsecret_key=S\naws_session_token=T", "temporary"),
        ('{"Credentials": {"AccessKeyId": "I", "SecretAccessKey": "S", "SessionToken": "T"}}', "temporary"),
        ("Access key ID,Secret access key\nA,B\nC,D", "several"),
        ("access_key=A\nsecret_key=hunter2\naccess_key=B", "several"),
        ("[default]\naccess_key='ID'\nsecret_key='hunter2'", "quotes"),
        ("[default]\naccess_key=ID\nsecret_key='hunter2'", "quotes"),
        ("export AWS_ACCESS_KEY_ID=ID;\nexport AWS_SECRET_ACCESS_KEY=hunter2;", "invalid characters"),
        ("access_key=ID\nsecret_key=hunter2 ; my key", "invalid characters"),
        ("[default]\naccess_key=ID\nhunter2", "not a valid"),
        ('{"AccessKeyId": "ID", "SecretAccessKey": "hunter2', "not a valid"),
        ("secret_key=hunter2", "no complete"),
    ],
)
def test_an_access_key_that_cannot_work_is_refused_with_the_cause(tmp_path, text, fault):
    (tmp_path / "file").write_text(text)
    with pytest.raises(Refused, match=fault) as refusal:
        read_credentials(tmp_path / "file")
    assert "hunter2" not in "".join(traceback.format_exception(refusal.value))


@pytest.mark.parametrize(
    "text",
    [
        "aws_access_key_id=ID\naws_secret_access_key=a,b;c'd%e$f#g h",
        "[default]\naws_access_key_id=ID\naws_secret_access_key=a,b;c'd%e$f#g h",
        '{"AccessKeyId": "ID", "SecretAccessKey": "a,b;c\'d%e$f#g h"}',
        'Access key ID,Secret access key\nID,"a,b;c\'d%e$f#g h"',
    ],
)
def test_a_secret_with_punctuation_is_read_whole(tmp_path, text):
    (tmp_path / "file").write_text(text)
    assert read_credentials(tmp_path / "file") == ("ID", "a,b;c'd%e$f#g h")


def test_a_file_with_two_access_keys_is_refused(tmp_path):
    (tmp_path / "file").write_text("".join(f"[{n}]\naccess_key={n}\nsecret_key={n}\n" for n in "ab"))
    with pytest.raises(Refused, match="several access keys"):
        read_credentials(tmp_path / "file")


def test_a_recovery_key_may_be_typed_in_groups_and_in_lower_case(tmp_path):
    key = RecoveryKey()
    typed = " ".join(key.text[at : at + 4] for at in range(0, len(key.text), 4)).lower()
    (tmp_path / "file").write_bytes(codecs.BOM_UTF8 + f"my key:\r\n{typed}\r\nin the safe".encode())
    assert read_key(tmp_path / "file").text == key.text


def test_whoever_knows_only_the_public_key_cannot_make_a_backup(tmp_path):
    key, forger = RecoveryKey(), RecoveryKey()
    forger.encrypt = key.encrypt
    EncryptedTarget(targets.Directory(tmp_path), forger).put_head(head(0))
    with pytest.raises(Damaged):
        EncryptedTarget(targets.Directory(tmp_path), key).head(head_name(0))


def test_a_header_that_is_longer_than_any_of_ours_is_damage_and_is_not_parsed(monkeypatch):
    key = RecoveryKey()
    monkeypatch.setattr("pyrage.decrypt", lambda *_: pytest.fail("age parses the header"))
    assert key.decrypt(key.encrypt(b"").replace(b"X25519 ", b"X25519 " * 9000)) is None


def test_a_rate_limit_delays_each_object_by_its_size(tmp_path, monkeypatch):
    waits = []
    monkeypatch.setattr(targets.time, "monotonic", lambda: sum(waits))
    monkeypatch.setattr(targets.time, "sleep", waits.append)
    target = targets.Limited(targets.Directory(tmp_path), 1000)
    target.put("one", bytes(3000))
    target.put("two", bytes(500))
    assert (target.get("one"), waits) == (bytes(3000), [3, 0.5, 3])


def test_two_backups_of_one_second_both_count_among_the_last():
    heads = [head(100), head(200.1), replace(head(200.9), name=head(201).name)]
    assert keeping.expired(heads, dict.fromkeys(keeping.DEFAULT, 0) | {"last": 2}) == heads[:1]


def one_after_the_other(dates_s):
    """Backups with these dates, made once a day."""
    heads = []
    for day, at_s in enumerate(dates_s):
        counted_s = keeping.counted_time(heads[-1] if heads else None, at_s, clock_s := 1e9 + day * DAY_S)
        heads.append(replace(head(at_s), number=day + 1, clock_s=clock_s, counted_s=counted_s))
    return heads


@pytest.mark.parametrize("leap_s", [365 * DAY_S, -3650 * DAY_S])
@pytest.mark.parametrize("wrong_days", [range(400, 401), range(398, 401), range(390, 391), range(300, 330)])
def test_a_wrong_date_deletes_no_backup_that_the_right_one_keeps(leap_s, wrong_days):
    right = [1.8e9 + day * DAY_S for day in range(401)]
    wrong = [at_s + leap_s * (day in wrong_days) + day for day, at_s in enumerate(right)]
    expired = [
        {each.number for each in keeping.expired(one_after_the_other(dates), keeping.DEFAULT)}
        for dates in (right, wrong)
    ]
    assert expired[1] <= expired[0]
    assert len(expired[1]) > 350


def test_the_last_backup_is_the_newest_whatever_the_dates_say(tmp_path):
    encrypted = EncryptedTarget(targets.Directory(tmp_path), RecoveryKey())
    earlier_release = head(3e9)
    for each in (earlier_release, *one_after_the_other([2.5e9, 1.7e9])):
        encrypted.put_head(each)
    heads = encrypted.heads()[0]
    assert chosen_head(encrypted, "").taken_at_s == 1.7e9
    assert [each.taken_at_s for each in keeping.expired(heads, {"last": 1})] == [3e9, 2.5e9]


def test_a_backup_of_an_earlier_release_with_a_future_date_is_not_taken_for_the_newest(tmp_path):
    encrypted = EncryptedTarget(targets.Directory(tmp_path), RecoveryKey())
    for at_s in (time.time(), time.time() + 365 * DAY_S):
        encrypted.put_head(head(at_s))
    with pytest.raises(Refused, match="in the future"):
        chosen_head(encrypted, "")


def test_a_list_of_files_with_lacking_bytes_says_how_many_it_does_not_name(monkeypatch):
    packed = rb"\\x" + pack_extents([Extent(0, 10, 7, 0)]).hex().encode()
    rows = [("meta.extents", ("1", str(ino), packed)) for ino in range(namespace.NAMED_MAX + 2)]
    monkeypatch.setattr(namespace, "paths_of", lambda dump, files: ["ann:/first"])
    count, lines = namespace.files_with(Mock(rows=lambda columns: rows), {7: [(0, 10)]})
    assert (count, lines) == (len(rows), ["ann:/first", "and 2 more, which are not named"])
