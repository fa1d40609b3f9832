//! Counts TCP connections by state and the bytes queued in sockets, from `/proc/net/tcp`, `udp` and their
//! IPv6 variants.
//!
//! To produce these files, the kernel walks a hash table with hundreds of thousands of buckets, even if few
//! sockets exist. The files are therefore read at most every ten seconds, and rarely enough to use no more
//! than 1/6000 of a CPU.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::time::Duration;

use common::metrics::values::MetricValue;
use sys::monotonic;
use sys::proc::ProcfsReader;
use sys::time::MonotonicTime;

use crate::history::MetricHistory;
use crate::scan::parse::words;

/// Minimum time between two reads of the socket tables.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(10);
/// The interval between two reads is at least this multiple of the CPU time that a read takes.
const INTERVAL_PER_CPU_TIME: u64 = 6000;

/// TCP state names, modelled on `ss`, in the order of the kernel's state numbers starting at 1
/// (`include/net/tcp_states.h`).
const TCP_STATES: [&str; 12] = [
    "established",
    "syn_sent",
    "syn_recv",
    "fin_wait1",
    "fin_wait2",
    "time_wait",
    "close",
    "close_wait",
    "last_ack",
    "listen",
    "closing",
    "new_syn_recv",
];

/// Socket counts and queue sizes, indexed by the labels of their time series. A series with fewer than three
/// labels fills the rest of the array with empty names.
type SocketCounts = BTreeMap<[(&'static str, &'static str); 3], i64>;

/// Collects socket statistics and caches them between the infrequent reads.
#[derive(Debug, Default)]
pub struct SocketStatsCollector {
    counts: SocketCounts,
    next_read_at: MonotonicTime,
}

impl SocketStatsCollector {
    /// Rereads the socket tables if they are due, and records the cached counts.
    pub fn record(&mut self, proc: &ProcfsReader, history: &mut MetricHistory) {
        let now = MonotonicTime::now();
        if now >= self.next_read_at {
            let start = monotonic::thread_cpu_millis();
            self.counts.clear();
            for (name, count) in [
                ("net/tcp", count_tcp_socket as fn(&[u8], &mut SocketCounts)),
                ("net/tcp6", count_tcp_socket),
                ("net/udp", |line, counts| count_udp_socket(line, "v4", counts)),
                ("net/udp6", |line, counts| count_udp_socket(line, "v6", counts)),
            ] {
                if let Ok(file) = proc.open_file(name) {
                    // Report a queue size of zero if there are no UDP sockets, so that the series does not
                    // disappear.
                    let zero_queues = |ip| ["tx", "rx"].map(|queue| (udp_queue_labels(ip, queue), 0));
                    match name {
                        "net/udp" => self.counts.extend(zero_queues("v4")),
                        "net/udp6" => self.counts.extend(zero_queues("v6")),
                        _ => {}
                    }
                    each_line(file.into(), |line| count(line, &mut self.counts));
                }
            }
            self.next_read_at = now
                + MIN_READ_INTERVAL.max(Duration::from_millis(
                    INTERVAL_PER_CPU_TIME * (monotonic::thread_cpu_millis() - start),
                ));
        }
        for (key, count) in &self.counts {
            let key: Vec<_> = key.iter().filter(|(name, _)| !name.is_empty()).copied().collect();
            history.record(&key, MetricValue::Integer(*count));
        }
    }
}

/// Calls `visit` for each line of a socket table, except the header.
pub fn each_line(table: File, mut visit: impl FnMut(&[u8])) {
    let (mut table, mut line, mut is_first) = (BufReader::with_capacity(1 << 16, table), Vec::new(), true);
    while table.read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
        if !is_first {
            visit(&line);
        }
        is_first = false;
        line.clear();
    }
}

pub fn parse_hex(word: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok()
}

/// Returns the name of a TCP state, given its hexadecimal number.
pub fn tcp_state_name(word: &[u8]) -> Option<&'static str> {
    let number = usize::try_from(parse_hex(word)?).ok()?;
    TCP_STATES.get(number.checked_sub(1)?).copied()
}

/// Adds one line of `/proc/net/tcp` to `counts`: `0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 …`
fn count_tcp_socket(line: &[u8], counts: &mut SocketCounts) {
    let Some(name) = words(line).nth(3).and_then(tcp_state_name) else {
        return;
    };
    let kind = |kind| [("kind", kind), ("metric", "connections"), ("", "")];
    *counts.entry(kind(name)).or_default() += 1;
    for (queue, bytes) in ["tx_queued_bytes", "rx_queued_bytes"]
        .into_iter()
        .zip(queued_bytes(line))
    {
        *counts.entry(kind(queue)).or_default() += bytes as i64;
    }
}

fn count_udp_socket(line: &[u8], ip: &'static str, counts: &mut SocketCounts) {
    for (queue, bytes) in ["tx", "rx"].into_iter().zip(queued_bytes(line)) {
        *counts.entry(udp_queue_labels(ip, queue)).or_default() += bytes as i64;
    }
}

fn udp_queue_labels(ip: &'static str, queue: &'static str) -> [(&'static str, &'static str); 3] {
    [("ip", ip), ("metric", "udp.waiting"), ("queue", queue)]
}

/// Returns the sizes of a socket's send and receive queues in bytes. `line` is a line of `/proc/net/tcp` or
/// `/proc/net/udp`, where the sizes follow the state column.
fn queued_bytes(line: &[u8]) -> impl Iterator<Item = u64> + '_ {
    let both = words(line)
        .nth(4)
        .into_iter()
        .flat_map(|word| word.split(|b| *b == b':'));
    both.map_while(parse_hex)
}

#[cfg(test)]
pub fn count_tcp_states(text: &[u8]) -> BTreeMap<&'static str, i64> {
    let mut counts = SocketCounts::new();
    text.split(|b| *b == b'\n')
        .skip(1)
        .for_each(|line| count_tcp_socket(line, &mut counts));
    let states = counts
        .into_iter()
        .filter(|([(_, state), ..], _)| TCP_STATES.contains(state));
    states.map(|([(_, state), ..], count)| (state, count)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_counted() {
        let text = b"  sl  local_address rem_address   st tx_queue rx_queue\n\
            0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:0 0\n1: 0:1 0:2 01 0:0\n2: 0:1 0:2 01 0:0\n3: 0:1 0:2 FF 0:0\nx";
        assert_eq!(
            count_tcp_states(text),
            BTreeMap::from([("established", 2), ("listen", 1)])
        );
        let mut counts = SocketCounts::new();
        count_udp_socket(b"0: 0:1 0:2 07 0000000A:00000100 00:0", "v4", &mut counts);
        count_udp_socket(b"0: 0:1 0:2 07 00000001:nonsense", "v4", &mut counts);
        assert_eq!(counts.into_values().collect::<Vec<_>>(), [256, 11]);
    }
}
