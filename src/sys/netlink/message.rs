//! Encoding and decoding of netlink messages (RFC 3549, netlink(7)). The parsers validate every length field.
//! This module performs no I/O.

/// Size of `struct nlmsghdr`.
pub(super) const MESSAGE_HEADER_BYTES: usize = 16;
/// Size of `struct nlattr`.
const ATTRIBUTE_HEADER_BYTES: usize = 4;
const NLA_F_NESTED: u16 = 1 << 15;
/// Mask of the flag bits in an attribute's type field.
const ATTRIBUTE_FLAGS_MASK: u16 = 3 << 14;

/// Builds a netlink message from the netlink header, a family-specific header and attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetlinkMessageBuilder(Vec<u8>);

/// A nested attribute that is still being written. `close_nested` fills in its length.
#[derive(Debug)]
#[must_use]
pub struct NestedNetlinkAttribute(usize);

impl NetlinkMessageBuilder {
    /// Starts a message with the given type, `NLM_F_*` flags and family-specific header (such as `ifinfomsg`
    /// or `nfgenmsg`).
    pub fn new(kind: u16, flags: u16, family_header: &[u8]) -> NetlinkMessageBuilder {
        let mut bytes = vec![0; MESSAGE_HEADER_BYTES];
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        bytes[6..8].copy_from_slice(&flags.to_ne_bytes());
        let mut message = NetlinkMessageBuilder(bytes);
        message.put_raw(family_header);
        message
    }

    /// Appends an attribute with a raw byte value.
    pub fn put(&mut self, kind: u16, value: &[u8]) -> &mut NetlinkMessageBuilder {
        let start = self.0.len();
        self.0.extend([0; 2]);
        self.0.extend(kind.to_ne_bytes());
        self.put_raw(value);
        self.set_length(start, ATTRIBUTE_HEADER_BYTES + value.len());
        self
    }

    /// Appends a `u32` attribute in native byte order, as rtnetlink expects.
    pub fn put_u32(&mut self, kind: u16, value: u32) -> &mut NetlinkMessageBuilder {
        self.put(kind, &value.to_ne_bytes())
    }

    /// Appends a `u32` attribute in network byte order, as nfnetlink expects.
    pub fn put_be32(&mut self, kind: u16, value: u32) -> &mut NetlinkMessageBuilder {
        self.put(kind, &value.to_be_bytes())
    }

    /// Appends a NUL-terminated string attribute. An interior NUL would truncate the string.
    pub fn put_str(&mut self, kind: u16, value: &str) -> &mut NetlinkMessageBuilder {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.put(kind, &bytes)
    }

    /// Starts a nested attribute, which contains everything that is appended until `close_nested` is called.
    pub fn open_nested(&mut self, kind: u16) -> NestedNetlinkAttribute {
        let start = self.0.len();
        self.0.extend([0; 2]);
        self.0.extend((kind | NLA_F_NESTED).to_ne_bytes());
        NestedNetlinkAttribute(start)
    }

    /// Finishes a nested attribute. Inner nested attributes must be closed first.
    pub fn close_nested(&mut self, nest: NestedNetlinkAttribute) -> &mut NetlinkMessageBuilder {
        let length = self.0.len() - nest.0;
        self.set_length(nest.0, length);
        self
    }

    /// Appends padded bytes without an attribute header, such as a family-specific header inside an
    /// attribute.
    pub fn put_raw(&mut self, bytes: &[u8]) -> &mut NetlinkMessageBuilder {
        self.0.extend(bytes);
        self.0.resize(aligned(self.0.len()), 0);
        self
    }

    /// Sets additional `NLM_F_*` flags in the message header.
    pub fn add_flags(&mut self, flags: u16) {
        let flags = flags | read_u16(&self.0, 6).unwrap_or_default();
        self.0[6..8].copy_from_slice(&flags.to_ne_bytes());
    }

    /// Fills in the length and sequence number and returns the encoded message.
    pub fn finish(mut self, sequence: u32) -> Vec<u8> {
        let length = self.0.len() as u32;
        self.0[0..4].copy_from_slice(&length.to_ne_bytes());
        self.0[8..12].copy_from_slice(&sequence.to_ne_bytes());
        self.0
    }

    fn set_length(&mut self, start: usize, length: usize) {
        // Callers validate attribute contents, so the length is always far below 64 KiB.
        let length = u16::try_from(length).unwrap_or(u16::MAX);
        self.0[start..start + 2].copy_from_slice(&length.to_ne_bytes());
    }
}

fn aligned(n: usize) -> usize {
    (n + 3) & !3
}

/// A netlink message received from the kernel.
#[derive(Debug, Clone, Copy)]
pub struct ReceivedNetlinkMessage<'a> {
    /// Message type (`nlmsg_type`).
    pub kind: u16,
    /// Bit set of `NLM_F_*` flags.
    pub flags: u16,
    /// Sequence number of the request that this message responds to.
    pub sequence: u32,
    /// Payload after the netlink header.
    pub body: &'a [u8],
}

/// Iterates over the messages in a datagram. Stops at the first message with an invalid length.
pub fn messages(mut bytes: &[u8]) -> impl Iterator<Item = ReceivedNetlinkMessage<'_>> {
    std::iter::from_fn(move || {
        let length = read_u32(bytes, 0)? as usize;
        let message = bytes.get(..length).filter(|m| m.len() >= MESSAGE_HEADER_BYTES)?;
        bytes = bytes.get(aligned(length)..).unwrap_or_default();
        Some(ReceivedNetlinkMessage {
            kind: read_u16(message, 4)?,
            flags: read_u16(message, 6)?,
            sequence: read_u32(message, 8)?,
            body: message.get(MESSAGE_HEADER_BYTES..)?,
        })
    })
}

/// Iterates over attributes as `(type, value)` pairs, with the flag bits removed from the type. Stops at the
/// first attribute with an invalid length.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = read_u16(bytes, 0)? as usize;
        let kind = read_u16(bytes, 2)?;
        let value = bytes.get(ATTRIBUTE_HEADER_BYTES..length)?;
        bytes = bytes.get(aligned(length)..).unwrap_or_default();
        Some((kind & !ATTRIBUTE_FLAGS_MASK, value))
    })
}

/// Returns the value of the first attribute of type `kind`.
pub fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(k, _)| *k == kind).map(|(_, v)| v)
}

/// Decodes `value` up to the first NUL as a string.
pub fn read_string(value: &[u8]) -> String {
    let end = value.iter().position(|b| *b == 0).unwrap_or(value.len());
    String::from_utf8_lossy(value.get(..end).unwrap_or_default()).into_owned()
}

/// Reads a native-endian `u16` at `offset`.
pub fn read_u16(bytes: &[u8], offset: usize) -> Option<u16> {
    let b = bytes.get(offset..offset.checked_add(2)?)?;
    Some(u16::from_ne_bytes(b.try_into().ok()?))
}

/// Reads a native-endian `u32` at `offset`.
pub fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    let b = bytes.get(offset..offset.checked_add(4)?)?;
    Some(u32::from_ne_bytes(b.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn built_message_round_trips() {
        let mut m = NetlinkMessageBuilder::new(16, 5, &[1, 2, 3]);
        m.put_str(3, "lo").put_u32(10, 7);
        let nest = m.open_nested(18);
        m.put_str(1, "bridge");
        m.close_nested(nest);
        let bytes = m.finish(42);
        assert_eq!(bytes.len() % 4, 0);
        let found: Vec<ReceivedNetlinkMessage<'_>> = messages(&bytes).collect();
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].kind, found[0].flags, found[0].sequence), (16, 5, 42));
        let rest = &found[0].body[4..];
        assert_eq!(attribute(rest, 3).map(read_string).as_deref(), Some("lo"));
        assert_eq!(attribute(rest, 10).and_then(|v| read_u32(v, 0)), Some(7));
        let nested = attribute(rest, 18).unwrap();
        assert_eq!(attribute(nested, 1).map(read_string).as_deref(), Some("bridge"));
        assert_eq!(attribute(rest, 99), None);
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            for m in messages(&bytes) {
                attributes(m.body).for_each(drop);
            }
            attributes(&bytes).for_each(drop);
        }
    }
}
