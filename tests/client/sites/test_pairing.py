"""Pairing, links, and what a site can reach at another."""

import grpc
import pytest

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast.site_link._local import LocalSite
from holdfast.site_link._peer import Connection
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.cluster.sites import LINK_OPTIONS, new_identity
from holdfast_kvstore.security.secret import load_secret
from holdfast_kvstore.streams.batches import SUMMARY, summarize
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb
from tests.support.client.sites import answered, connect_as, is_linked


def state_of(cluster):
    """Returns what a site's own gateway knows."""
    local = LocalSite(cluster.address, load_secret(f"file:{cluster.secret_path}"), None)
    try:
        return local.watch(0)
    finally:
        local.close()


def test_a_token_pairs_once_and_a_removed_site_is_shut_out(sites, run_at):
    eu, ap = sites.clusters["eu"].admin.sites, sites.clusters["ap"].admin.sites
    token = run_at("eu", "site", "token", "--label", "region=apac").stdout
    assert "own" in run_at("eu", "site", "add", token, expect=ExitCode.USAGE).stderr
    assert "whole token" in run_at("ap", "site", "add", token[:200], expect=ExitCode.USAGE).stderr
    run_at("eu", "site", "remove", "ap", "--force")
    try:
        wait_for("the refusal", lambda: not is_linked(sites.clusters["ap"]), 60)
        run_at("ap", "site", "add", "-", stdin=f"\ufeff{token.strip()}\r\n")
        with pytest.raises(holdfast.PermissionDenied, match="used already"):
            sites.clusters["us"].admin.sites.add(token)
        assert "region=apac" in run_at("eu", "site", "list").stdout
    finally:
        ap.add(eu.token())
        eu.update("ap", address=sites.proxies["eu", "ap"].address, labels={"region": "ap"})
        eu.link("local", "ap")
    wait_for("the link", lambda: is_linked(sites.clusters["ap"]), 60)


def test_both_sites_must_link_a_tenant(sites, run_at):
    keys = {name: sites.clusters[name].admin.create_tenant("team").api_key for name in ("eu", "us")}
    with connect_as(sites.clusters["eu"], keys["eu"], "team") as eu:
        eu.volume("work", create=True)
        with pytest.raises(holdfast.FailedPrecondition, match="not linked with site 'us'"):
            eu.sharing("work").share("us")
        run_at("eu", "site", "link", "team", "--site", "us")
        with pytest.raises(holdfast.FailedPrecondition, match="not linked there"):
            eu.sharing("work").share("us")
        run_at("us", "site", "link", "team", "--site", "eu")
        eu.sharing("work").share("us")
        refused = run_at("eu", "site", "unlink", "team", "--site", "us", expect=ExitCode.FAILED)
        assert "still shared" in refused.stderr
    with connect_as(sites.clusters["us"], keys["us"], "team") as us:
        assert us.volumes() == ["work"]
        run_at("eu", "site", "unlink", "team", "--site", "us", "--force")
        wait_for("the purge", lambda: not us.volumes(), 60)


def test_a_paired_site_reaches_only_what_is_shared_with_it(sites, shared, clients):
    private = clients["eu"].volume(f"{shared.name}-private", create=True)
    private.put("secret", b"secret")
    shared.home.put("open", b"open")
    eu, us = state_of(sites.clusters["eu"]).local.info, state_of(sites.clusters["us"]).local
    ap = state_of(sites.clusters["ap"]).local
    shared_id, private_id = (eu.tag << 40 | volume._id for volume in (shared.home, private))

    def call(site, volume=shared_id, tenant="local", **what):
        connection = Connection(eu, site.private_key, site.info.certificate)
        request = pb.SiteCall(volume=volume, tenant=tenant, **what)
        with connection.channel:  # The gateway gives its metadata nodes little time.
            return answered(lambda: connection.call(request, 60))

    def opening(volume, path):
        return ns.ReadBatch(operations=[{"kind": "OPEN", "volume": volume, "path": path}])

    assert call(us, read=opening(shared_id, "open")).batch.results[0].entry.inode.inline == b"open"
    copy = {
        "kind": "COPY",
        "volume": shared_id,
        "path": "x",
        "source_volume": private_id,
        "source": "secret",
    }
    for reply in (
        call(us, read=opening(private_id, "secret")),
        call(us, write={"operations": [copy]}),
    ):
        assert reply.batch.results[0].error.code == "permission_denied"
    clients["eu"].streams.create(shared.name)
    data = holdfast.encode_batch([holdfast.Record(b"from a peer")])
    fields = {"inline": data, "batches": SUMMARY.pack(*summarize(0, data)), "group": "group"}
    on_topic = [{"kind": "NEW_PRODUCER"}] + [
        {"kind": kind, "path": shared.name, "volume": volume, **fields}
        for kind in ("ALLOCATE_RECORDS", "APPEND_RECORDS", "COMMIT_OFFSET", "STORE_MEMBERSHIP")
        for volume in (0, shared_id)
    ]
    scope = {"volumes": ["*"], "topics": ["*"], "actions": ["read", "write"]}
    for claimed in ({}, {"key": {"id": "claimed", "scope": scope}}):
        refusals = call(us, write={"operations": on_topic}, **claimed).batch.results
        assert [result.error.code for result in refusals] == ["permission_denied"] * 9
    assert clients["eu"].topic(shared.name).produce(b"a site's own topics work") == (0, 0)
    assert clients["eu"].streams.groups(shared.name) == []
    for refused in (
        lambda: call(ap, read=opening(shared_id, "open")),
        lambda: call(ap, certificate=us.info.certificate, read=opening(shared_id, "open")),
        lambda: call(us, private_id, read=opening(private_id, "secret")),
        lambda: call(us, tenant="other", read=opening(shared_id, "open")),
        lambda: call(us, describe={"name": private.name}),
        lambda: call(us, snapshot={"name": private.name, "target": "s"}),
        lambda: call(us, begin_export={}),
    ):
        with pytest.raises(holdfast.PermissionDenied):
            refused()


def test_the_gateway_takes_only_known_certificates(sites):
    eu, us = state_of(sites.clusters["eu"]).local.info, state_of(sites.clusters["us"]).local

    def relay(*identity, **options):
        credentials = grpc.ssl_channel_credentials(eu.certificate, *identity)
        with grpc.secure_channel(eu.address, credentials, LINK_OPTIONS) as channel:
            method = channel.unary_unary("/holdfast.v1.SiteGateway/Relay")
            return pb.SiteReply.FromString(
                method(pb.SiteCall(status=True).SerializeToString(), timeout=60, **options)
            )

    known = relay(us.private_key, us.info.certificate, wait_for_ready=True)
    assert known.error.code == "permission_denied"
    for identity in ((), new_identity()):
        with pytest.raises(grpc.RpcError):
            relay(*identity)
