//! Reads the validity period of an X.509 certificate (RFC 5280, section 4.1).

use std::time::Duration;

use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

const SEQUENCE_TAG: u8 = 0x30;
const VERSION_TAG: u8 = 0xa0;
const UTC_TIME_TAG: u8 = 0x17;
const GENERALIZED_TIME_TAG: u8 = 0x18;
const MAX_RENEWAL_MARGIN: Duration = Duration::from_secs(14 * 86_400);

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CertificateValidity {
    pub not_before: UnixTime,
    pub not_after: UnixTime,
}

impl CertificateValidity {
    pub fn parse(der: &[u8]) -> Option<CertificateValidity> {
        let (_, certificate) = elements(der).next()?;
        let (_, signed_part) = elements(certificate).next()?;
        // The serial number, the signature algorithm and the issuer precede the validity.
        let (SEQUENCE_TAG, validity) = elements(signed_part)
            .filter(|(tag, _)| *tag != VERSION_TAG)
            .nth(3)?
        else {
            return None;
        };
        let mut times = elements(validity).map(parse_time);
        Some(CertificateValidity {
            not_before: times.next()??,
            not_after: times.next()??,
        })
    }

    pub fn is_expired(&self, now: UnixTime) -> bool {
        now > self.not_after
    }

    /// Caddy renews a certificate when a third of its lifetime remains, so it has been failing for a while.
    pub fn is_renewal_overdue(&self, now: UnixTime) -> bool {
        let lifetime = self.not_after.duration_since(self.not_before);
        now + (lifetime / 6).min(MAX_RENEWAL_MARGIN) > self.not_after
    }
}

/// Iterates over the tags and contents of consecutive DER elements. Stops at an invalid length.
fn elements(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let ([tag, first], mut rest) = bytes.split_first_chunk()?;
        let mut length = usize::from(*first);
        if let 0x81..=0x83 = first {
            let digits;
            (digits, rest) = rest.split_at_checked(length - 0x80)?;
            length = digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit));
        } else if *first >= 0x80 {
            return None;
        }
        let content;
        (content, bytes) = rest.split_at_checked(length)?;
        Some((*tag, content))
    })
}

fn parse_time((tag, content): (u8, &[u8])) -> Option<UnixTime> {
    let digits = std::str::from_utf8(content).ok()?;
    let text = match tag {
        UTC_TIME_TAG if digits < "50" => format!("20{digits}"),
        UTC_TIME_TAG => format!("19{digits}"),
        GENERALIZED_TIME_TAG => digits.into(),
        _ => return None,
    };
    let [year, month, day, hour, minute, rest] =
        [0..4, 4..6, 6..8, 8..10, 10..12, 12..15].map(|at| text.get(at));
    let time = UtcDateTime::parse(&format!(
        "{}-{}-{}T{}:{}:{}",
        year?, month?, day?, hour?, minute?, rest?
    ))?;
    Some(UnixTime::from_secs(
        time.to_seconds().try_into().unwrap_or_default(),
    ))
}

#[cfg(test)]
mod tests {
    use rustc_serialize::base64::FromBase64;

    use super::*;

    /// Created by OpenSSL. Its two times have different encodings.
    const CERTIFICATE: &str = "\
        MIIBLjCB4aADAgECAhRu76rYO+KqcwmwEgLxDq3e176LpTAFBgMrZXAwDDEKMAgGA1UEAwwBYTAgFw0yNjEyMjgyMzQ3MDla\
        GA8yMDU5MTEwNTIzNDcwOVowDDEKMAgGA1UEAwwBYTAqMAUGAytlcAMhAJ3iU4/qGACbSIHc76vJof1B5udKHDrWs5lz57TL\
        qX2/o1MwUTAdBgNVHQ4EFgQUqubrUHEPODn+c5+K9QAoulBrggkwHwYDVR0jBBgwFoAUqubrUHEPODn+c5+K9QAoulBrggkw\
        DwYDVR0TAQH/BAUwAwEB/zAFBgMrZXADQQAEQx7lW4X2U8uL9qmnSVnplRQN091SMfqNcQEh3Mxj6KLQZNCRbT9heNfx9rxa\
        CpzxUypa4t4l+rWPmwjWmKUE";

    #[test]
    fn reads_the_validity_and_rejects_a_truncated_certificate() {
        let der = CERTIFICATE.from_base64().unwrap();
        let validity = CertificateValidity::parse(&der).unwrap();
        let seconds = [validity.not_before, validity.not_after].map(UnixTime::as_secs);
        assert_eq!(seconds, [1_798_501_629, 2_835_301_629]);
        for length in 0..der.len() {
            assert_eq!(CertificateValidity::parse(&der[..length]), None);
        }
    }

    #[test]
    fn the_renewal_margin_follows_the_lifetime() {
        for (lifetime_hours, margin_hours) in [(12, 2), (90 * 24, 14 * 24)] {
            let hours = |count: u64| UnixTime::from_secs(count * 3600);
            let validity = CertificateValidity {
                not_before: hours(0),
                not_after: hours(lifetime_hours),
            };
            assert!(!validity.is_renewal_overdue(hours(lifetime_hours - margin_hours)));
            assert!(validity.is_renewal_overdue(hours(lifetime_hours - margin_hours + 1)));
        }
    }
}
