//! Builds DNS responses (RFC 1035) from a hosts file. This module performs no I/O.

use std::net::IpAddr;

use super::hosts::addresses_of;

const HEADER_BYTES: usize = 12;
const MAX_LABEL_BYTES: u8 = 63;
/// The type and class of a question.
const IPV4_QUESTION: [u8; 4] = [0, 1, 0, 1];
const IPV6_QUESTION: [u8; 4] = [0, 28, 0, 1];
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

    /// Returns the response if the name is in the text `hosts`.
    pub fn resolve(&self, hosts: &str) -> Option<Vec<u8>> {
        let mut addresses = Vec::from_iter(addresses_of(hosts, &self.name));
        addresses.first()?;
        addresses.dedup();
        let answers = addresses.into_iter().filter_map(|address| {
            let (kind, data) = match address {
                IpAddr::V4(ip) => (IPV4_QUESTION, ip.octets().to_vec()),
                IpAddr::V6(ip) => (IPV6_QUESTION, ip.octets().to_vec()),
            };
            let name_pointer = [0xc0, HEADER_BYTES as u8];
            self.question.ends_with(&kind).then(|| {
                [
                    &name_pointer[..],
                    &kind,
                    &TTL_SECONDS.to_be_bytes(),
                    &[0, data.len() as u8],
                    &data,
                ]
                .concat()
            })
        });
        Some(self.response(0, &Vec::from_iter(answers.take(MAX_ANSWERS))))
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
