"""All sessions of a space get the quotas of its newest ticket."""

from cloudverge_metaserver.access.newestquotas import NewestQuotas


def test_a_ticket_that_ends_later_has_the_newer_quota_also_if_it_is_used_first(make_identity):
    quotas = NewestQuotas()
    quotas.applied_to(make_identity(quota_bytes=2, exp=101))
    assert quotas.applied_to(make_identity(quota_bytes=1, exp=100)).quota_bytes == 2
    assert quotas.applied_to(make_identity(quota_bytes=1, exp=102)).quota_bytes == 1


def test_within_one_second_the_quota_that_appears_last_is_the_newer_one(make_identity):
    quotas, tickets = NewestQuotas(), [make_identity(quota_bytes=each, exp=100) for each in (1, 2, 1)]
    assert [quotas.applied_to(each).quota_bytes for each in tickets] == [1, 2, 2]


def test_a_ticket_with_a_date_in_the_future_delays_a_change_for_about_a_minute_at_most(make_identity):
    now_s = 0
    quotas = NewestQuotas(lambda: now_s)
    quotas.applied_to(make_identity(quota_bytes=1, exp=1 << 32))
    now_s = 66
    assert quotas.applied_to(make_identity(quota_bytes=2, exp=100)).quota_bytes == 2
