//! Tests that configure real network devices inside private user and network namespaces.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use super::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};
use super::*;
use crate::namespace::{setns, unshare};
use crate::process::{
    ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags, exit_now, fork, wait,
};

const BRIDGE_IP: Ipv4Addr = Ipv4Addr::new(10, 9, 8, 1);
const PEER_IP: Ipv4Addr = Ipv4Addr::new(10, 9, 8, 2);

/// Runs `test` in a child process with new user and network namespaces.
fn run_in_new_namespaces(test: impl FnOnce() -> io::Result<()>) {
    let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::USER | NamespaceFlags::NET).unwrap() else {
        let result = test();
        if let Err(e) = &result {
            eprintln!("{e}");
        }
        exit_now(if result.is_ok() { 0 } else { 1 });
    };
    let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
        .unwrap()
        .unwrap();
    assert_eq!(status, ChildWaitStatus::Exited(0), "the reason is on stderr");
}

fn ensure(condition: bool, description: &str) -> io::Result<()> {
    if condition {
        Ok(())
    } else {
        Err(io::Error::other(description.to_string()))
    }
}

fn current_netns() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}

/// Creates a bridge in the current network namespace and connects it to a new namespace with a veth pair.
/// Returns a netlink socket and a namespace file for each of the two namespaces. The calling process remains
/// in the new namespace afterwards.
fn setup_bridged_namespaces() -> io::Result<(NetlinkSocket, NetlinkSocket, File, File)> {
    let first_ns = current_netns()?;
    let mut first = NetlinkSocket::route()?;
    unshare(NamespaceFlags::NET)?;
    let second_ns = current_netns()?;
    let mut second = NetlinkSocket::route()?;
    first.add_link("br0", NetworkDeviceKind::Bridge)?;
    let netns = Some(second_ns.as_fd());
    first.add_link("port1", NetworkDeviceKind::Veth { peer: "eth0", netns })?;
    first.set_master("port1", Some("br0"))?;
    first.add_address("br0", CidrAddress::v4(BRIDGE_IP, 24))?;
    second.add_address("eth0", CidrAddress::v4(PEER_IP, 24))?;
    for name in ["lo", "port1", "br0"] {
        first.set_up(name, true)?;
    }
    second.set_up("lo", true)?;
    second.set_up("eth0", true)?;
    for (side, name) in [(&mut first, "port1"), (&mut second, "eth0")] {
        ensure(side.wait_running(name, Duration::from_secs(5))?, name)?;
    }
    ensure(first.wait_running("br0", Duration::from_secs(5))?, "br0")?;
    Ok((first, second, first_ns, second_ns))
}

fn can_connect(to: Ipv4Addr, port: u16) -> bool {
    TcpStream::connect_timeout(&SocketAddr::new(to.into(), port), Duration::from_millis(400)).is_ok()
}

#[test]
fn dump_reports_interruption_and_errors() {
    let kind = |kind: i32| u16::try_from(kind).unwrap();
    let link = |flags: i32| NetlinkMessageBuilder::new(16, kind(flags), &[7; 16]).finish(3);
    let done =
        |errno: i32| NetlinkMessageBuilder::new(kind(libc::NLMSG_DONE), 0, &errno.to_ne_bytes()).finish(3);
    let read = |datagrams: &[Vec<u8>]| {
        let mut list = NetlinkResponseCollector::new(3);
        for datagram in datagrams {
            if list
                .add_datagram(datagram, |body| body.first().copied())
                .map_err(|(e, _)| e)?
            {
                return Ok((list.items, list.interrupted));
            }
        }
        Err(io::Error::other("no end"))
    };
    assert_eq!(read(&[link(0), link(0), done(0)]).unwrap(), (vec![7, 7], false));
    assert!(read(&[link(0), link(NLM_F_DUMP_INTR), done(0)]).unwrap().1);
    let broken = read(&[link(0), done(-libc::ENOBUFS)]).unwrap_err();
    assert_eq!(broken.raw_os_error(), Some(libc::ENOBUFS));
}

#[test]
fn bridge_and_veth_pair_carry_packets() {
    run_in_new_namespaces(|| {
        let (mut first, mut second, first_ns, second_ns) = setup_bridged_namespaces()?;
        let listener = TcpListener::bind((PEER_IP, 0))?;
        let port = listener.local_addr()?.port();
        setns(first_ns.as_fd(), NamespaceFlags::NET)?;
        ensure(can_connect(PEER_IP, port), "connection over the bridge")?;
        let bridge = first.link("br0")?;
        ensure(bridge.up && bridge.kind == "bridge", "the bridge is listed")?;
        ensure(first.link("port1")?.master == Some(bridge.index), "its port too")?;
        second.add_route(&NetworkRoute::default_via(BRIDGE_IP.into()))?;
        // `/proc/net/route` shows the gateway as a hexadecimal number in native byte order.
        let default = format!("eth0\t00000000\t{:08X}", u32::from_ne_bytes(BRIDGE_IP.octets()));
        setns(second_ns.as_fd(), NamespaceFlags::NET)?;
        let routes = std::fs::read_to_string("/proc/thread-self/net/route")?;
        ensure(routes.contains(&default), "default route")?;
        first.set_master("port1", None)?;
        ensure(first.link("port1")?.master.is_none(), "out of the bridge")?;
        drop(second_ns);
        first.delete_link("port1")?;
        let gone = second.link("eth0").map_err(|e| e.kind());
        ensure(gone == Err(io::ErrorKind::NotFound), "both ends of a cable go")
    });
}

#[test]
fn sets_device_alias_and_ipv4_options() {
    run_in_new_namespaces(|| {
        let mut netlink = NetlinkSocket::route()?;
        netlink.add_link("d0", NetworkDeviceKind::Bridge)?;
        netlink.set_alias("d0", "the child")?;
        netlink.set_ipv4_option("d0", Ipv4DeviceSetting::Forwarding, true)?;
        netlink.set_ipv4_option("d0", Ipv4DeviceSetting::RouteLocalnet, true)?;
        ensure(netlink.link("d0")?.alias == "the child", "alias")?;
        let forwarding = std::fs::read_to_string("/proc/thread-self/net/dev");
        ensure(forwarding.is_ok_and(|t| t.contains("d0")), "in this namespace")?;
        netlink.add_link(
            "v0",
            NetworkDeviceKind::Veth {
                peer: "v1",
                netns: None,
            },
        )?;
        Ok(())
    });
}

#[test]
fn errors_name_the_failed_operation() {
    run_in_new_namespaces(|| {
        let mut netlink = NetlinkSocket::route()?;
        let e = netlink.set_up("nosuch", true).unwrap_err();
        ensure(e.kind() == io::ErrorKind::NotFound, "kind")?;
        ensure(e.to_string().contains("set device nosuch up: "), &e.to_string())?;
        for bad in ["", "sixteen-letters-", "a/b", "a%d", "a\0b"] {
            let e = netlink.add_link(bad, NetworkDeviceKind::Bridge).unwrap_err();
            ensure(e.kind() == io::ErrorKind::InvalidInput, bad)?;
        }
        netlink.add_link("twice", NetworkDeviceKind::Bridge)?;
        let e = netlink.add_link("twice", NetworkDeviceKind::Bridge).unwrap_err();
        ensure(e.kind() == io::ErrorKind::AlreadyExists, "exists")?;
        let route = NetworkRoute::default_via(BRIDGE_IP.into());
        let e = netlink.add_route(&route).unwrap_err();
        ensure(
            e.to_string().starts_with("add route default via 10.9.8.1: "),
            &e.to_string(),
        )
    });
}

fn table(family: NftablesFamily, chains: Vec<NftablesChain>) -> NftablesTable {
    NftablesTable {
        family,
        name: "test".into(),
        chains,
    }
}

#[test]
fn owned_dnat_table_redirects_until_socket_is_closed() {
    run_in_new_namespaces(|| {
        let (_first, _second, first_ns, _second_ns) = setup_bridged_namespaces()?;
        let listener = TcpListener::bind((PEER_IP, 0))?;
        let port = listener.local_addr()?.port();
        let rules = vec![NftablesRule {
            matches: vec![
                NftablesMatchCondition::InputDevice("eth0".into()),
                NftablesMatchCondition::Destination(PEER_IP, 32),
                NftablesMatchCondition::TcpPort(1234),
            ],
            verdict: NftablesVerdict::Redirect(PEER_IP, port),
        }];
        let hook = NetfilterHook::Prerouting;
        let mut filter = NetlinkSocket::netfilter()?;
        filter.replace_table(
            &table(NftablesFamily::Ip, vec![NftablesChain { hook, rules }]),
            true,
        )?;
        setns(first_ns.as_fd(), NamespaceFlags::NET)?;
        ensure(can_connect(PEER_IP, 1234), "redirected")?;
        drop(filter);
        ensure(!can_connect(PEER_IP, 1234), "the table ended with its socket")
    });
}

#[test]
fn tables_are_replaced_atomically() {
    run_in_new_namespaces(|| {
        let mut filter = NetlinkSocket::netfilter()?;
        let rules = vec![
            NftablesRule {
                matches: vec![
                    NftablesMatchCondition::Source(BRIDGE_IP, 24),
                    NftablesMatchCondition::OutputDevice("br0".into()),
                ],
                verdict: NftablesVerdict::Masquerade,
            },
            NftablesRule {
                matches: vec![NftablesMatchCondition::UdpPort(53)],
                verdict: NftablesVerdict::Accept,
            },
        ];
        let hook = NetfilterHook::Postrouting;
        let nat = table(NftablesFamily::Ip, vec![NftablesChain { hook, rules }]);
        filter.replace_table(&nat, false)?;
        filter.replace_table(&nat, false)?;
        filter.delete_table(NftablesFamily::Ip, "test")?;
        let e = filter.delete_table(NftablesFamily::Ip, "test").unwrap_err();
        ensure(e.kind() == io::ErrorKind::NotFound, &e.to_string())?;
        let bad = NftablesTable {
            name: "x".repeat(300),
            ..nat
        };
        ensure(filter.replace_table(&bad, false).is_err(), "refused as a whole")?;
        ensure(
            filter
                .replace_table(&table(NftablesFamily::Ip, Vec::new()), false)
                .is_ok(),
            "still usable",
        )
    });
}

#[test]
fn tables_display_in_nft_syntax() {
    let rules = vec![NftablesRule {
        matches: vec![
            NftablesMatchCondition::InputDevice("a".into()),
            NftablesMatchCondition::OutputDevice("b".into()),
        ],
        verdict: NftablesVerdict::Drop,
    }];
    let hook = NetfilterHook::Forward;
    assert_eq!(
        table(NftablesFamily::Bridge, vec![NftablesChain { hook, rules }]).to_string(),
        "table bridge test {\n    chain forward {\n        type filter hook forward priority 0;\n        \
         iifname \"a\" oifname \"b\" drop\n    }\n}\n"
    );
}
