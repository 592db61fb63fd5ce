"""Opens a signed-in client: ``opened(wish)`` selects the account and connects to its servers."""

import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio

from cloudverge_client.account.authserver import AuthClient
from cloudverge_client.account.choice import Choice, Wish, choose
from cloudverge_client.account.clusteraddress import (
    Endpoints,
    default_cluster_folder,
    has_cluster,
    load_cluster,
    remote,
    routed,
)
from cloudverge_client.account.credentials import Credentials
from cloudverge_client.account.profiles import Profiles
from cloudverge_client.account.serverapi import People
from cloudverge_client.account.tokens import SignIn
from cloudverge_protocol.errors import Code, Denied, ProtocolFault, Refused, Unavailable


def chosen(wish: Wish, profiles: Profiles) -> Choice:
    """The selected account on this machine.

    After signing out, the current account stays selected, so that commands ask the user to sign in again. But if this
    machine has a cluster, that cluster is selected instead.
    """
    folder, current = default_cluster_folder(), profiles.current()
    if current is not None and not current.is_signed_in and has_cluster(folder):
        current = None
    return choose(wish, profiles.all(), current, folder)


def endpoints_of(choice: Choice) -> Endpoints:
    """The addresses of an account's servers. Raises Denied without a sign-in, and Refused if there is no cluster."""
    profile = choice.profile
    if choice.folder is not None:
        try:
            return load_cluster(choice.folder)
        except Unavailable as error:
            message = f"{error.message}: cv up starts one, cv login signs in elsewhere"
            raise Refused(Code.NOT_FOUND, message) from None
    if profile is None:
        subject = f"{choice.user} is" if choice.user else "you are"
        raise Denied(
            Code.UNAUTHORIZED,
            f"{subject} not signed in at {choice.server}: run cv login --server {choice.server}",
        )
    return routed(remote(choice.server, None, None, profile.ca), profile.one_address)


@asynccontextmanager
async def opened(wish: Wish, profiles: Profiles | None = None) -> AsyncIterator[People]:
    """The signed-in client. It has sent no request yet, except to check the cluster's id if there is no TLS."""
    store = profiles or Profiles()
    choice = chosen(wish, store)
    endpoints = endpoints_of(choice)
    async with AuthClient(endpoints.auth_url, endpoints.tls()) as auth:
        cluster = choice.profile.cluster if choice.profile else endpoints.cluster
        await _check_cluster(auth, cluster, endpoints)
        user, file = store.account(cluster, choice.user, choice.folder)
        new = choice.profile or Credentials(cluster, user)
        local = choice.folder is not None
        sign_in = SignIn(auth, file, new, device=socket.gethostname(), may_sign_up=local)
        async with People(auth, sign_in, endpoints) as people:
            yield people


async def _check_cluster(auth: AuthClient, cluster: str, endpoints: Endpoints) -> None:
    """Without TLS, ask for the cluster of the server first: a refresh token may only go to its own cluster."""
    if endpoints.auth_url.startswith("https:"):
        return
    found = (await auth.keys()).cluster
    if found != cluster:
        raise ProtocolFault(
            Code.WRONG_CLUSTER,
            f"{endpoints.auth_url} now belongs to another cluster ({found}): sign in again with cv login",
        )


def run[T](wish: Wish, action: Callable[[People], Awaitable[T]]) -> T:
    """Run ``action`` with the client of the selected account."""

    async def do() -> T:
        async with opened(wish) as people:
            return await action(people)

    return trio.run(do)
