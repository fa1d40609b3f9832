//! Decodes the `PREFIX.values` metric file. Fields are stored back to back in host byte order, without a
//! header.

use super::meta::{MetricFieldKind, MetricFileField};

/// The decoded value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub enum MetricValue {
    /// A monotonically increasing counter.
    Counter(u64),
    /// An integer gauge.
    Integer(i64),
    /// A floating-point gauge.
    Float(f64),
    /// A status text with a timestamp. The number is the time at which the status began, in milliseconds
    /// since the Unix epoch, or 0 if no status is set.
    State(u64, String),
}

/// Decodes the `.values` file contents `bytes`. Returns the index and value of every field of a supported
/// type. Returns `None` if such a field extends past the end of `bytes`, because the whole file is then
/// unreliable.
pub fn decode<'a>(
    fields: &'a [MetricFileField],
    bytes: &'a [u8],
) -> Option<impl Iterator<Item = (usize, MetricValue)> + 'a> {
    let (mut offset, mut needed) = (0usize, 0);
    for field in fields {
        offset = offset.checked_add(field.length)?;
        if field.is_readable() {
            needed = offset;
        }
    }
    let mut rest = bytes.get(..needed)?;
    Some(fields.iter().enumerate().filter_map(move |(index, field)| {
        let (field_bytes, after) = rest.split_at(field.length.min(rest.len()));
        rest = after;
        let value = field
            .is_readable()
            .then(|| decode_field(field.kind, field_bytes))?;
        Some((index, value?))
    }))
}

fn decode_field(kind: MetricFieldKind, bytes: &[u8]) -> Option<MetricValue> {
    Some(match kind {
        MetricFieldKind::Counter => MetricValue::Counter(decode_unsigned(bytes)?),
        MetricFieldKind::Unsigned => {
            MetricValue::Integer(i64::try_from(decode_unsigned(bytes)?).unwrap_or(i64::MAX))
        }
        MetricFieldKind::Signed => {
            // Sign-extend integers that are shorter than 64 bits.
            let shift = 64 - 8 * u32::try_from(bytes.len()).ok()?;
            MetricValue::Integer((decode_unsigned(bytes)? << shift) as i64 >> shift)
        }
        MetricFieldKind::Float => MetricValue::Float(match bytes.len() {
            4 => f32::from_bits(u32::try_from(decode_unsigned(bytes)?).ok()?).into(),
            _ => f64::from_bits(decode_unsigned(bytes)?),
        }),
        MetricFieldKind::State => {
            let (time, rest) = bytes.split_at_checked(8)?;
            let text = rest.split(|b| *b == 0).next().unwrap_or_default();
            MetricValue::State(decode_unsigned(time)?, String::from_utf8_lossy(text).into_owned())
        }
        MetricFieldKind::Pad | MetricFieldKind::Unknown => return None,
    })
}

/// Decodes an unsigned integer of 1, 2, 4 or 8 bytes in host byte order.
fn decode_unsigned(bytes: &[u8]) -> Option<u64> {
    Some(match bytes.len() {
        1 => (*bytes.first()?).into(),
        2 => u16::from_ne_bytes(bytes.try_into().ok()?).into(),
        4 => u32::from_ne_bytes(bytes.try_into().ok()?).into(),
        _ => u64::from_ne_bytes(bytes.try_into().ok()?),
    })
}

#[cfg(test)]
mod tests {
    use super::super::meta::parse;
    use super::*;

    fn read(meta: &str, bytes: &[u8]) -> Option<Vec<(usize, MetricValue)>> {
        Some(decode(&parse(meta).unwrap(), bytes)?.collect())
    }

    #[test]
    fn decodes_documented_example() {
        let meta = "counter 8: {}\nlevel 8 signed: {}\nlevel 8 float: {}\npad 40\nstate 64: {}";
        let mut bytes = vec![0u8; 128];
        bytes[..8].copy_from_slice(&1000u64.to_ne_bytes());
        bytes[8..16].copy_from_slice(&(-2i64).to_ne_bytes());
        bytes[16..24].copy_from_slice(&0.75f64.to_ne_bytes());
        bytes[64..72].copy_from_slice(&1_700_000_000_000u64.to_ne_bytes());
        bytes[72..75].copy_from_slice(b"sql");
        let expected = [
            (0, MetricValue::Counter(1000)),
            (1, MetricValue::Integer(-2)),
            (2, MetricValue::Float(0.75)),
            (4, MetricValue::State(1_700_000_000_000, "sql".into())),
        ];
        assert_eq!(read(meta, &bytes).unwrap(), expected);
    }

    #[test]
    fn rejects_truncated_values_file() {
        assert_eq!(read("counter 8: {}\ncounter 8: {}", &[0; 12]), None);
        assert_eq!(read("counter 8: {}\nstate 64: {}", &[0; 40]), None);
        // Padding and fields of unsupported types may extend past the end of the file.
        assert_eq!(read("counter 8: {}\npad 100", &[0; 8]).unwrap().len(), 1);
    }

    #[test]
    fn decodes_numbers_of_all_sizes() {
        let bytes = [
            &[7][..],
            &[0xfe],
            &(-300i16).to_ne_bytes(),
            &0.5f32.to_ne_bytes(),
            &70_000u32.to_ne_bytes(),
            &u64::MAX.to_ne_bytes(),
        ]
        .concat();
        let meta = "counter 1: {}\nlevel 1 signed: {}\nlevel 2 signed: {}\nlevel 4 float: {}\ncounter 4: {}\nlevel 8 unsigned: {}";
        let values: Vec<MetricValue> = read(meta, &bytes)
            .unwrap()
            .into_iter()
            .map(|(_, value)| value)
            .collect();
        let expected = [
            MetricValue::Counter(7),
            MetricValue::Integer(-2),
            MetricValue::Integer(-300),
            MetricValue::Float(0.5),
            MetricValue::Counter(70_000),
            MetricValue::Integer(i64::MAX),
        ];
        assert_eq!(values, expected);
    }

    #[test]
    fn skips_unreadable_fields() {
        let mut bytes = [0u8; 32];
        bytes[24] = 1;
        let values = read("counter 8: {}\nhisto 16: {}\ncounter 8: {}", &bytes).unwrap();
        assert_eq!(values.len(), 2);
        let second = u64::from_ne_bytes([1, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(values[1], (2, MetricValue::Counter(second)));
        assert_eq!(read("counter 3: {}\nfloat 8: {}", &[0; 12]).unwrap(), []);
        assert_eq!(read("state 8: {}\nstate 9: {}", &[b'a'; 17]).unwrap().len(), 1);
    }
}
