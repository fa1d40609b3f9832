//! Configures nf_tables packet filters over nfnetlink (`linux/netfilter/nf_tables.h`), without the `nft`
//! program.
//!
//! A table is described by an `NftablesTable` value, whose `Display` output uses nft(8) syntax.
//! `replace_table` replaces the table of the same name in a single transaction, so each packet is filtered by
//! either the old or the new rules. Only the features that this project needs are supported.

use std::fmt;
use std::io;
use std::net::Ipv4Addr;

use super::NetlinkSocket;
use super::message::{NetlinkMessageBuilder, attribute};

/// `NFNL_SUBSYS_NFTABLES`, shifted into the high byte of the nfnetlink message type.
const SUBSYSTEM: u16 = 10 << 8;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NEW_TABLE: u16 = SUBSYSTEM;
const DELETE_TABLE: u16 = SUBSYSTEM | 2;
const NEW_CHAIN: u16 = SUBSYSTEM | 3;
const NEW_RULE: u16 = SUBSYSTEM | 6;
const GET_OBJECT: u16 = SUBSYSTEM | 19;
/// Attribute types from `NFTA_OBJ_*` and `NFTA_COUNTER_*`, and the object type `NFT_OBJECT_COUNTER`.
const OBJECT_TABLE: u16 = 1;
const OBJECT_NAME: u16 = 2;
const OBJECT_TYPE: u16 = 3;
const OBJECT_DATA: u16 = 4;
const OBJECT_USE: u16 = 5;
const COUNTER_PACKETS: u16 = 2;
const NFT_OBJECT_COUNTER: u32 = 1;
/// Size of `struct nfgenmsg`.
const FAMILY_HEADER_BYTES: usize = 4;
/// Attribute types from `NFTA_TABLE_*`, `NFTA_CHAIN_*` and `NFTA_RULE_*`.
const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const CHAIN_TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
/// Table flag that makes the kernel delete the table when the socket that created it is closed. Requires
/// Linux 5.12.
const NFT_TABLE_F_OWNER: u32 = 2;
/// Attribute types from `NFTA_EXPR_*`, `NFTA_LIST_ELEM`, `NFTA_DATA_*` and `NFTA_VERDICT_CODE`.
const LIST_ELEMENT: u16 = 1;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
/// Register numbers of the nf_tables virtual machine.
const NFT_REG_VERDICT: u32 = 0;
const NFT_REG_1: u32 = 1;
const NFT_REG_2: u32 = 2;
/// Packet metadata keys from `NFT_META_*`.
const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
const META_L4PROTO: u32 = 16;
/// Size in bytes of a network device name in an nf_tables register.
const DEVICE_NAME_BYTES: usize = 16;

/// The address family of an nftables table, which selects the packets that the table processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NftablesFamily {
    /// IPv4 packets.
    Ip,
    /// All frames that a bridge forwards between its ports.
    Bridge,
}

/// The netfilter hook that a chain is attached to. The chain gets the standard nftables priority for its
/// hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetfilterHook {
    /// Packets addressed to this host (`type filter`).
    Input,
    /// Destination NAT before routing (`type nat`).
    Prerouting,
    /// Destination NAT of local packets (`type nat`).
    OutputNat,
    /// Source NAT after routing (`type nat`).
    Postrouting,
    /// Packets forwarded from one device to another (`type filter`).
    Forward,
}

/// A condition on a packet. A rule applies only if all its conditions match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NftablesMatchCondition {
    /// The packet arrived on the named device (`iifname`).
    InputDevice(String),
    /// The packet leaves through the named device (`oifname`).
    OutputDevice(String),
    /// The IPv4 source address is in the given network (address and prefix length).
    Source(Ipv4Addr, u8),
    /// The IPv4 destination address is in the given network (address and prefix length).
    Destination(Ipv4Addr, u8),
    /// The packet is TCP and has the given destination port.
    TcpPort(u16),
    /// The packet is UDP and has the given destination port.
    UdpPort(u16),
}

/// The action that a rule takes on a matching packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NftablesVerdict {
    /// Lets the packet through.
    Accept,
    /// Discards the packet without notifying the sender.
    Drop,
    /// Rewrites the source address to the address of the outgoing device.
    Masquerade,
    /// Rewrites the destination to the given address and port (DNAT).
    Redirect(Ipv4Addr, u16),
}

/// A packet filter rule, made of match conditions and a verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftablesRule {
    /// Conditions, in evaluation order.
    pub matches: Vec<NftablesMatchCondition>,
    /// Action to take if all conditions match.
    pub verdict: NftablesVerdict,
}

/// A chain of packet filter rules. The chain's name is that of the netfilter hook that it is attached to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftablesChain {
    pub hook: NetfilterHook,
    /// Rules in evaluation order. A packet that matches no rule is accepted.
    pub rules: Vec<NftablesRule>,
}

/// A named set of packet filter chains for one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftablesTable {
    pub family: NftablesFamily,
    pub name: String,
    pub chains: Vec<NftablesChain>,
}

impl NftablesFamily {
    fn number(self) -> u8 {
        match self {
            NftablesFamily::Ip => libc::NFPROTO_IPV4 as u8,
            NftablesFamily::Bridge => libc::NFPROTO_BRIDGE as u8,
        }
    }
}

impl NetfilterHook {
    /// Returns the chain name, chain type, `NF_INET_*` hook number and priority for this hook.
    fn chain_parameters(self) -> (&'static str, &'static str, u32, i32) {
        match self {
            NetfilterHook::Input => ("input", "filter", 1, 0),
            NetfilterHook::Prerouting => ("prerouting", "nat", 0, -100),
            NetfilterHook::Forward => ("forward", "filter", 2, 0),
            NetfilterHook::OutputNat => ("output", "nat", 3, -100),
            NetfilterHook::Postrouting => ("postrouting", "nat", 4, 100),
        }
    }
}

impl NetlinkSocket {
    /// Returns the number of packets in a named counter of an `inet` table. Fails with `NotFound` if the table
    /// or the counter does not exist, or if no rule uses the counter, as after `nft flush table`.
    pub fn counted_packets(&mut self, table: &str, counter: &str) -> io::Result<u64> {
        let mut message = nftables_message(GET_OBJECT, libc::NFPROTO_INET as u8, libc::NLM_F_ACK);
        message
            .put_str(OBJECT_TABLE, table)
            .put_str(OBJECT_NAME, counter)
            .put_be32(OBJECT_TYPE, NFT_OBJECT_COUNTER);
        let parse = |body: &[u8]| {
            let attributes = body.get(FAMILY_HEADER_BYTES..)?;
            let packets = attribute(attribute(attributes, OBJECT_DATA)?, COUNTER_PACKETS)?;
            let is_used = attribute(attributes, OBJECT_USE)? != [0; 4];
            Some((u64::from_be_bytes(packets.try_into().ok()?), is_used))
        };
        match self.query("read an nftables counter", message, parse)?.pop() {
            Some((packets, true)) => Ok(packets),
            Some((_, false)) => Err(io::ErrorKind::NotFound.into()),
            None => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Creates `table`, atomically replacing any table of the same name. If `owned` is true, the kernel
    /// deletes the table when this socket is closed, even if the process is killed.
    ///
    /// Fails with `Unsupported` or `NotFound` if the kernel lacks nf_tables, the family or a rule type. Fails
    /// with `InvalidInput` if `owned` is set on a kernel older than Linux 5.12.
    pub fn replace_table(&mut self, table: &NftablesTable, owned: bool) -> io::Result<()> {
        let family = table.family.number();
        let mut batch = vec![batch_marker(BATCH_BEGIN)];
        // Replace the table by creating, deleting and creating it again. The first step ensures that there is
        // a table to delete: deleting a missing table fails, but creating an existing one does not.
        for kind in [NEW_TABLE, DELETE_TABLE, NEW_TABLE] {
            let mut m = nftables_message(
                kind,
                family,
                if kind == NEW_TABLE { libc::NLM_F_CREATE } else { 0 },
            );
            m.put_str(TABLE_NAME, &table.name);
            if owned && kind == NEW_TABLE {
                m.put_be32(TABLE_FLAGS, NFT_TABLE_F_OWNER);
            }
            batch.push(m);
        }
        for chain in &table.chains {
            batch.push(new_chain(family, &table.name, chain));
            batch.extend(
                chain
                    .rules
                    .iter()
                    .map(|r| new_rule(family, &table.name, chain, r)),
            );
        }
        self.commit(&format!("set up nftables table {}", table.name), batch)
    }

    /// Deletes a table. Fails with `NotFound` if it does not exist.
    pub fn delete_table(&mut self, family: NftablesFamily, name: &str) -> io::Result<()> {
        let mut m = nftables_message(DELETE_TABLE, family.number(), 0);
        m.put_str(TABLE_NAME, name);
        self.commit(
            &format!("delete nftables table {name}"),
            vec![batch_marker(BATCH_BEGIN), m],
        )
    }

    /// Appends the end-of-batch marker to `batch` and sends it as one nf_tables transaction. Only the last
    /// command requests an acknowledgement.
    fn commit(&mut self, operation: &str, mut batch: Vec<NetlinkMessageBuilder>) -> io::Result<()> {
        if let Some(last) = batch.last_mut() {
            last.add_flags(libc::NLM_F_ACK as u16);
        }
        batch.push(batch_marker(BATCH_END));
        self.transact(operation, batch)
    }
}

/// Starts a message with a `struct nfgenmsg` header (family, version, resource ID).
fn nftables_message(kind: u16, family: u8, flags: i32) -> NetlinkMessageBuilder {
    NetlinkMessageBuilder::new(kind, (libc::NLM_F_REQUEST | flags) as u16, &[family, 0, 0, 0])
}

/// Builds the message that begins or ends an nfnetlink batch (a transaction). Its resource ID field holds the
/// ID of the nf_tables subsystem.
fn batch_marker(kind: u16) -> NetlinkMessageBuilder {
    NetlinkMessageBuilder::new(
        kind,
        libc::NLM_F_REQUEST as u16,
        &[0, 0, 0, (SUBSYSTEM >> 8) as u8],
    )
}

fn new_chain(family: u8, table: &str, chain: &NftablesChain) -> NetlinkMessageBuilder {
    let (name, kind, number, priority) = chain.hook.chain_parameters();
    let mut m = nftables_message(NEW_CHAIN, family, libc::NLM_F_CREATE);
    m.put_str(CHAIN_TABLE, table).put_str(CHAIN_NAME, name);
    let hook = m.open_nested(CHAIN_HOOK);
    m.put_be32(1, number).put(2, &priority.to_be_bytes());
    m.close_nested(hook);
    m.put_str(CHAIN_TYPE, kind);
    m
}

fn new_rule(family: u8, table: &str, chain: &NftablesChain, rule: &NftablesRule) -> NetlinkMessageBuilder {
    let mut m = nftables_message(NEW_RULE, family, libc::NLM_F_CREATE | libc::NLM_F_APPEND);
    m.put_str(RULE_TABLE, table)
        .put_str(RULE_CHAIN, chain.hook.chain_parameters().0);
    let list = m.open_nested(RULE_EXPRESSIONS);
    for condition in &rule.matches {
        add_match(&mut m, condition);
    }
    add_verdict(&mut m, rule.verdict);
    m.close_nested(list);
    m
}

fn add_match(m: &mut NetlinkMessageBuilder, condition: &NftablesMatchCondition) {
    match condition {
        NftablesMatchCondition::InputDevice(device) => compare_device(m, META_IIFNAME, device),
        NftablesMatchCondition::OutputDevice(device) => compare_device(m, META_OIFNAME, device),
        // 12 and 16 are the offsets of the source and destination addresses in the IPv4 header.
        NftablesMatchCondition::Source(ip, prefix) => compare_network(m, 12, *ip, *prefix),
        NftablesMatchCondition::Destination(ip, prefix) => compare_network(m, 16, *ip, *prefix),
        NftablesMatchCondition::TcpPort(port) => compare_port(m, libc::IPPROTO_TCP as u8, *port),
        NftablesMatchCondition::UdpPort(port) => compare_port(m, libc::IPPROTO_UDP as u8, *port),
    }
}

/// Appends the expression `name` to a rule. `fill` writes the expression's attributes.
fn add_expression(m: &mut NetlinkMessageBuilder, name: &str, fill: impl FnOnce(&mut NetlinkMessageBuilder)) {
    let element = m.open_nested(LIST_ELEMENT);
    m.put_str(EXPRESSION_NAME, name);
    let data = m.open_nested(EXPRESSION_DATA);
    fill(m);
    m.close_nested(data);
    m.close_nested(element);
}

/// Appends an nf_tables expression that loads the packet metadata `key` (an `NFT_META_*` constant) into
/// register 1.
fn load_meta(m: &mut NetlinkMessageBuilder, key: u32) {
    add_expression(m, "meta", |m| {
        m.put_be32(1, NFT_REG_1).put_be32(2, key);
    });
}

/// Appends an expression that loads packet bytes into register 1. `base` is 1 for the network header and 2
/// for the transport header.
fn load_payload(m: &mut NetlinkMessageBuilder, base: u32, offset: u32, length: u32) {
    add_expression(m, "payload", |m| {
        m.put_be32(1, NFT_REG_1)
            .put_be32(2, base)
            .put_be32(3, offset)
            .put_be32(4, length);
    });
}

/// Appends a nested netlink attribute of type `kind` that holds `value` as an nf_tables data constant.
fn put_data(m: &mut NetlinkMessageBuilder, kind: u16, value: &[u8]) {
    let data = m.open_nested(kind);
    m.put(DATA_VALUE, value);
    m.close_nested(data);
}

/// Appends a comparison of register 1 with `value`. The rule continues only if the two are equal (or differ,
/// if `equal` is false).
fn compare(m: &mut NetlinkMessageBuilder, value: &[u8], equal: bool) {
    add_expression(m, "cmp", |m| {
        m.put_be32(1, NFT_REG_1).put_be32(2, u32::from(!equal));
        put_data(m, 3, value);
    });
}

fn compare_device(m: &mut NetlinkMessageBuilder, key: u32, device: &str) {
    let mut name = [0; DEVICE_NAME_BYTES];
    for (to, from) in name.iter_mut().zip(device.bytes().take(DEVICE_NAME_BYTES - 1)) {
        *to = from;
    }
    load_meta(m, key);
    compare(m, &name, true);
}

fn compare_network(m: &mut NetlinkMessageBuilder, offset: u32, ip: Ipv4Addr, prefix: u8) {
    let mask = u32::MAX.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(0);
    load_payload(m, 1, offset, 4);
    add_expression(m, "bitwise", |m| {
        m.put_be32(1, NFT_REG_1).put_be32(2, NFT_REG_1).put_be32(3, 4);
        put_data(m, 4, &mask.to_be_bytes());
        put_data(m, 5, &[0; 4]);
    });
    compare(m, &(u32::from(ip) & mask).to_be_bytes(), true);
}

fn compare_port(m: &mut NetlinkMessageBuilder, protocol: u8, port: u16) {
    load_meta(m, META_L4PROTO);
    compare(m, &[protocol], true);
    load_payload(m, 2, 2, 2);
    compare(m, &port.to_be_bytes(), true);
}

/// Appends an expression that loads a constant into `register`.
fn load_immediate(m: &mut NetlinkMessageBuilder, register: u32, value: &[u8]) {
    add_expression(m, "immediate", |m| {
        m.put_be32(1, register);
        put_data(m, 2, value);
    });
}

fn add_verdict(m: &mut NetlinkMessageBuilder, verdict: NftablesVerdict) {
    match verdict {
        NftablesVerdict::Drop => add_verdict_code(m, 0),
        NftablesVerdict::Accept => add_verdict_code(m, 1),
        NftablesVerdict::Masquerade => add_expression(m, "masq", |_| {}),
        NftablesVerdict::Redirect(ip, port) => {
            load_immediate(m, NFT_REG_1, &ip.octets());
            load_immediate(m, NFT_REG_2, &port.to_be_bytes());
            // NAT type 1 is destination NAT.
            add_expression(m, "nat", |m| {
                m.put_be32(1, 1).put_be32(2, libc::NFPROTO_IPV4 as u32);
                m.put_be32(3, NFT_REG_1).put_be32(5, NFT_REG_2);
            });
        }
    }
}

fn add_verdict_code(m: &mut NetlinkMessageBuilder, code: u32) {
    add_expression(m, "immediate", |m| {
        m.put_be32(1, NFT_REG_VERDICT);
        let data = m.open_nested(2);
        let verdict = m.open_nested(DATA_VERDICT);
        m.put_be32(VERDICT_CODE, code);
        m.close_nested(verdict);
        m.close_nested(data);
    });
}

/// Formats the table as input for `nft -f`.
impl fmt::Display for NftablesTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = match self.family {
            NftablesFamily::Ip => "ip",
            NftablesFamily::Bridge => "bridge",
        };
        writeln!(f, "table {family} {} {{", self.name)?;
        for chain in &self.chains {
            let (name, kind, _, priority) = chain.hook.chain_parameters();
            writeln!(f, "    chain {name} {{")?;
            writeln!(f, "        type {kind} hook {name} priority {priority};")?;
            chain
                .rules
                .iter()
                .try_for_each(|rule| writeln!(f, "        {rule}"))?;
            writeln!(f, "    }}")?;
        }
        f.write_str("}\n")
    }
}

impl fmt::Display for NftablesRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for condition in &self.matches {
            match condition {
                NftablesMatchCondition::InputDevice(device) => write!(f, "iifname \"{device}\" "),
                NftablesMatchCondition::OutputDevice(device) => write!(f, "oifname \"{device}\" "),
                NftablesMatchCondition::Source(ip, prefix) => write!(f, "ip saddr {ip}/{prefix} "),
                NftablesMatchCondition::Destination(ip, prefix) => write!(f, "ip daddr {ip}/{prefix} "),
                NftablesMatchCondition::TcpPort(port) => write!(f, "tcp dport {port} "),
                NftablesMatchCondition::UdpPort(port) => write!(f, "udp dport {port} "),
            }?;
        }
        match self.verdict {
            NftablesVerdict::Accept => f.write_str("accept"),
            NftablesVerdict::Drop => f.write_str("drop"),
            NftablesVerdict::Masquerade => f.write_str("masquerade"),
            NftablesVerdict::Redirect(ip, port) => write!(f, "dnat to {ip}:{port}"),
        }
    }
}
