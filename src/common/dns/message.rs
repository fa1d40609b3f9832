//! Builds DNS responses (RFC 1035) from a hosts file. This module performs no I/O.

use std::net::{IpAddr, Ipv4Addr};

use super::hosts::{addresses_of, entries, is_hostname};

const HEADER_BYTES: usize = 12;
const MAX_LABEL_BYTES: u8 = 63;
/// The type and class of a question.
const IPV4_QUESTION: [u8; 4] = [0, 1, 0, 1];
const IPV6_QUESTION: [u8; 4] = [0, 28, 0, 1];
const REVERSE_QUESTION: [u8; 4] = [0, 12, 0, 1];
const TTL_SECONDS: u32 = 10;
/// Response codes.
pub const SERVER_FAILURE: u8 = 2;
pub const NO_SUCH_NAME: u8 = 3;
const REFUSED: u8 = 5;
/// Keeps a response below 512 bytes.
const MAX_ANSWERS: usize = 8;

/// Returns whether another server may have a better response.
pub fn is_failure(response: &[u8]) -> bool {
    response
        .get(3)
        .is_none_or(|flags| [SERVER_FAILURE, REFUSED].contains(&(flags & 0x0f)))
}

/// A standard query with one question.
pub struct DnsQuery<'a> {
    id: [u8; 2],
    flags: u8,
    name: String,
    question: &'a [u8],
}

impl<'a> DnsQuery<'a> {
    pub fn parse(packet: &'a [u8]) -> Option<DnsQuery<'a>> {
        let (&[high, low, flags @ 0..8, _, 0, 1, ..], body) = packet.split_first_chunk::<HEADER_BYTES>()?
        else {
            return None;
        };
        let (mut labels, mut rest) = (Vec::new(), body);
        while let (&length @ 1..=MAX_LABEL_BYTES, tail) = rest.split_first()? {
            let (label, tail) = tail.split_at_checked(length.into())?;
            labels.push(String::from_utf8_lossy(label));
            rest = tail;
        }
        let rest = rest.strip_prefix(&[0])?.get(IPV4_QUESTION.len()..)?;
        Some(DnsQuery {
            id: [high, low],
            flags,
            name: labels.join("."),
            question: body.get(..body.len() - rest.len())?,
        })
    }

    /// Returns the response if the name or the address in the question is in the text `hosts`.
    pub fn resolve(&self, hosts: &str) -> Option<Vec<u8>> {
        if let Some(name) = self.reverse_name(hosts) {
            return Some(self.response(0, self.answer(REVERSE_QUESTION, &name).as_slice()));
        }
        let mut addresses = Vec::from_iter(addresses_of(hosts, &self.name));
        addresses.first()?;
        addresses.dedup();
        let answers = addresses.into_iter().filter_map(|address| match address {
            IpAddr::V4(ip) => self.answer(IPV4_QUESTION, &ip.octets()),
            IpAddr::V6(ip) => self.answer(IPV6_QUESTION, &ip.octets()),
        });
        Some(self.response(0, &Vec::from_iter(answers.take(MAX_ANSWERS))))
    }

    /// Returns the first name of the IPv4 address in a reverse lookup, as a sequence of labels.
    fn reverse_name(&self, hosts: &str) -> Option<Vec<u8>> {
        let reversed: Ipv4Addr = self
            .name
            .to_lowercase()
            .strip_suffix(".in-addr.arpa")?
            .parse()
            .ok()?;
        let address = Ipv4Addr::from_bits(reversed.to_bits().swap_bytes()).to_string();
        let mut names = entries(hosts)
            .filter(|(other, _)| *other == address)
            .flat_map(|(_, names)| names);
        let mut labels = Vec::new();
        for label in names.find(|name| is_hostname(name))?.split_terminator('.') {
            let length = u8::try_from(label.len()).ok();
            labels.push(length.filter(|length| (1..=MAX_LABEL_BYTES).contains(length))?);
            labels.extend(label.bytes());
        }
        labels.push(0);
        Some(labels)
    }

    /// Returns a record with `data` if the question has the type `kind`.
    fn answer(&self, kind: [u8; 4], data: &[u8]) -> Option<Vec<u8>> {
        let name_pointer = [0xc0, HEADER_BYTES as u8];
        let record = [
            &name_pointer[..],
            &kind,
            &TTL_SECONDS.to_be_bytes(),
            &[0, data.len() as u8],
            data,
        ];
        self.question.ends_with(&kind).then(|| record.concat())
    }

    pub fn failure(&self, code: u8) -> Vec<u8> {
        self.response(code, &[])
    }

    fn response(&self, code: u8, answers: &[Vec<u8>]) -> Vec<u8> {
        // The flags are "response", the query's "recursion desired", and "recursion available".
        let flags = [0x80 | (self.flags & 1), 0x80 | code];
        let counts = [0, 1, 0, answers.len() as u8, 0, 0, 0, 0];
        [&self.id[..], &flags, &counts, self.question, &answers.concat()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03API\0\0\x01\0\x01";

    #[test]
    fn a_known_name_gets_only_addresses_of_the_requested_type() {
        let query = DnsQuery::parse(QUERY).unwrap();
        assert!(
            query
                .resolve("172.23.0.2\tapi\n")
                .unwrap()
                .ends_with(&[0, 4, 172, 23, 0, 2])
        );
        assert_eq!(query.resolve("::1\tapi\n").unwrap().len(), QUERY.len());
        assert_eq!(query.resolve("172.23.0.2\tweb\n"), None);
    }

    #[test]
    fn a_known_address_gets_its_first_name() {
        let packet = b"id\x01\0\0\x01\0\0\0\0\0\0\x012\x010\x0223\x03172\x07in-addr\x04ARPA\0\0\x0c\0\x01";
        let query = DnsQuery::parse(packet).unwrap();
        let response = query.resolve("172.23.0.3 db\n172.23.0.2 +front\n172.23.0.2 api.test web\n");
        assert!(response.unwrap().ends_with(b"\0\x0a\x03api\x04test\0"));
        assert_eq!(query.resolve("172.23.0.3 db\n"), None);
        assert_eq!(query.resolve(&format!("172.23.0.2 {}\n", "a".repeat(64))), None);
    }

    #[test]
    fn damaged_packets_are_rejected_or_get_a_response_that_is_no_query() {
        for index in 0..QUERY.len() {
            assert!(DnsQuery::parse(&QUERY[..index]).is_none());
            for byte in 0..=u8::MAX {
                let mut packet = QUERY.to_vec();
                packet[index] = byte;
                assert!(
                    DnsQuery::parse(&packet)
                        .is_none_or(|query| DnsQuery::parse(&query.failure(REFUSED)).is_none())
                );
            }
        }
    }
}
