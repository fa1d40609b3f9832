//! Parses the status of software RAID arrays from `/proc/mdstat` (see md(4)).

use common::metrics::values::MetricValue;
use sys::proc::{parse_number, parse_numbers};

use crate::scan::parse::{EmitMetricCallback, gauge, lines, text, words};

/// The states of a RAID array. Each pair holds the keyword in `/proc/mdstat` and the label value that
/// Prometheus' node_exporter uses for it.
const ARRAY_STATES: [(&[u8], &str); 5] = [
    (b"active", "active"),
    (b"inactive", "inactive"),
    (b"recovery", "recovering"),
    (b"resync", "resync"),
    (b"check", "check"),
];

/// Parses `/proc/mdstat`, in which each array looks like this:
///
/// ```text
/// md6 : active raid1 sdb2[2](F) sdc[1](S) sda2[0]
///       195310144 blocks [2/1] [U_]
///       [=>...................]  recovery =  8.5% (16775552/195310144) finish=17.0min speed=259783K/sec
/// ```
pub fn parse_mdstat(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    let mut lines = lines(content).peekable();
    while let Some(line) = lines.next() {
        let mut words = words(line);
        let (Some(name), Some(b":"), Some(state)) = (words.next(), words.next(), words.next()) else {
            continue;
        };
        if !name.starts_with(b"md") {
            continue;
        }
        let mut array = RaidArrayStatus::new(state, words);
        while let Some(detail_line) = lines.next_if(|line| line.starts_with(b" ")) {
            array.parse_detail_line(detail_line);
        }
        array.emit(&text(name), emit);
    }
}

/// The state and disk counts of one software RAID array.
#[derive(Default)]
struct RaidArrayStatus<'a> {
    state: &'a [u8],
    failed: u64,
    spare: u64,
    active: u64,
    required: u64,
    blocks: u64,
    synced: Option<u64>,
}

impl<'a> RaidArrayStatus<'a> {
    /// Parses the first line of an array's entry in `/proc/mdstat`. `parts` are the words that give the RAID
    /// level and the disks, such as `sda1[0]` or `sdb1[1](F)`.
    fn new(state: &'a [u8], parts: impl Iterator<Item = &'a [u8]>) -> RaidArrayStatus<'a> {
        let mut array = RaidArrayStatus {
            state,
            ..RaidArrayStatus::default()
        };
        let mut reported = None;
        for disk in parts.filter(|part| part.contains(&b'[')) {
            match disk {
                // A word such as `[2/1]` holds the required and active disk counts. It normally appears on
                // the second line of an array's entry in `/proc/mdstat`. If the array has no disks, the
                // kernel appends the second line to the first.
                [b'[', ..] => reported = reported.or(parse_pair(disk, b'[', b']')),
                _ if disk.ends_with(b"(F)") => array.failed += 1,
                _ if disk.ends_with(b"(S)") => array.spare += 1,
                _ => array.active += 1,
            }
        }
        // For RAID levels with redundancy, `/proc/mdstat` gives exact disk counts on the array's second line.
        // For levels without redundancy, the only sign of a missing disk is the state `broken`.
        (array.required, array.active) = reported.unwrap_or(match state {
            b"active" => (array.active, array.active),
            b"broken" => (array.active + array.failed, 0),
            _ => (0, 0),
        });
        array
    }

    fn parse_detail_line(&mut self, line: &'a [u8]) {
        let fields: Vec<&[u8]> = words(line).collect();
        if let [blocks, b"blocks", rest @ ..] = &fields[..] {
            self.blocks = parse_number(blocks).unwrap_or(0);
            let disks = rest.iter().find_map(|word| parse_pair(word, b'[', b']'));
            if let Some((required, active)) = disks.filter(|_| self.state == b"active") {
                (self.required, self.active) = (required, active);
            }
        }
        let operation = ARRAY_STATES
            .iter()
            .skip(2)
            .find(|(name, _)| fields.iter().any(|word| word.starts_with(name)));
        if let Some((name, _)) = operation {
            self.state = name;
            // An operation that has not started, such as `resync=DELAYED`, has no progress figure.
            self.synced = Some(
                fields
                    .iter()
                    .find_map(|word| parse_pair(word, b'(', b')'))
                    .map_or(0, |(done, _)| done),
            );
        }
    }

    fn emit(&self, device: &str, emit: &mut EmitMetricCallback<'_>) {
        for (kind, count) in [
            ("active", self.active),
            ("failed", self.failed),
            ("spare", self.spare),
        ] {
            emit(
                &[("device", device), ("kind", kind), ("metric", "raid.disks")],
                gauge(count),
            );
        }
        for (name, kind) in ARRAY_STATES {
            let key = [("device", device), ("kind", kind), ("metric", "raid.state")];
            emit(&key, MetricValue::Integer(i64::from(name == self.state)));
        }
        let synced = self.synced.unwrap_or(self.blocks);
        for (metric, value) in [
            ("raid.wanted", self.required),
            // A disk that was removed or never came up is missing, but does not count as failed.
            ("raid.missing", self.required.saturating_sub(self.active)),
            ("raid.blocks", self.blocks),
            ("raid.synced", synced),
        ] {
            emit(&[("device", device), ("metric", metric)], gauge(value));
        }
    }
}

/// Returns the degraded arrays, each with its number of missing disks.
pub fn degraded(content: &[u8]) -> Vec<(String, i64)> {
    let mut found = Vec::new();
    parse_mdstat(content, &mut |pairs, value| {
        if let ([("device", device), ("metric", "raid.missing")], MetricValue::Integer(count @ 1..)) =
            (pairs, value)
        {
            found.push((device.to_string(), count));
        }
    });
    found
}

/// Parses a bracketed pair of numbers, such as `[2/1]` or `(16775552/195310144)`.
fn parse_pair(word: &[u8], open: u8, close: u8) -> Option<(u64, u64)> {
    let inner = word.strip_prefix(&[open])?.strip_suffix(&[close])?;
    let slash = inner.iter().position(|b| *b == b'/')?;
    let both: Vec<u64> = [inner.get(..slash)?, inner.get(slash + 1..)?]
        .into_iter()
        .flat_map(parse_numbers)
        .collect();
    both.try_into().ok().map(|[a, b]: [u64; 2]| (a, b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_array_states() {
        let content = b"Personalities : [raid1] [raid6] [raid0]\n\
            md0 : active raid1 sdb1[1] sda1[0]\n      1046528 blocks super 1.2 [2/2] [UU]\n      bitmap: 0/1 pages [0KB], 65536KB chunk\n\n\
            md1 : active raid1 sdb2[2](F) sdc[1](S) sda2[0]\n      1953 blocks [2/1] [U_]\n      [=>....]  recovery =  8.5% (167/1953) finish=17.0min\n\n\
            md2 : active (read-only) raid0 sdb3[1] sda3[0]\n      999 blocks super 1.2 512k chunks\n\n\
            md3 : active (auto-read-only) raid1 sdb4[1] sda4[0]\n      77 blocks [2/2] [UU]\n      \tresync=PENDING\n\n\
            md127 : inactive sdd[1](S) sde[0](S)\n      7932 blocks super external:imsm\n\nunused devices: <none>\n";
        let mut found = Vec::new();
        parse_mdstat(content, &mut |pairs, value| {
            let names: Vec<&str> = pairs.iter().map(|(_, value)| *value).collect();
            if let (MetricValue::Integer(number), false) = (value, names.contains(&"raid.blocks"))
                && number != 0
            {
                found.push(format!("{} {number}", names.join(" ").replace("raid.", "")));
            }
        });
        let expected = [
            "md0 active disks 2",
            "md0 active state 1",
            "md0 wanted 2",
            "md0 synced 1046528",
            "md1 active disks 1",
            "md1 failed disks 1",
            "md1 spare disks 1",
            "md1 recovering state 1",
            "md1 wanted 2",
            "md1 missing 1",
            "md1 synced 167",
            "md2 active disks 2",
            "md2 active state 1",
            "md2 wanted 2",
            "md2 synced 999",
            "md3 active disks 2",
            "md3 resync state 1",
            "md3 wanted 2",
            "md127 spare disks 2",
            "md127 inactive state 1",
            "md127 synced 7932",
        ];
        assert_eq!(found, expected);
        parse_mdstat(
            b"md0 : \nmd1 : active\n [/] blocks\n 5 blocks [x/y] [3/\n",
            &mut |_, _| {},
        );
    }
}
