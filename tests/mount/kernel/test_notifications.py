"""Notifications have the bytes that a kernel has accepted."""

from cloudverge_mount.kernel.protocol import notifications


def of(text):
    return bytes.fromhex(text.replace(" ", ""))


def test_the_kernel_forgets_an_inode_with_all_pages():
    head = "28000000 02000000 0000000000000000 d007000000000000"
    assert notifications.inval_inode(2000) == of(head + "0000000000000000 0000000000000000")


def test_the_kernel_forgets_a_name():
    head = "2a000000 03000000 0000000000000000 0100000000000000 09000000"
    assert notifications.inval_entry(1, b"hello.txt") == of(head + "00000000") + b"hello.txt\0"
    assert notifications.inval_entry(1, b"hello.txt", expire_only=True).startswith(of(head + "01000000"))


def test_all_names_are_looked_up_again():
    assert notifications.inc_epoch() == of("10000000 08000000 0000000000000000")
