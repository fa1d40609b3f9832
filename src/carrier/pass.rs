//! Authenticates deployment requests and responses between nodes.
//!
//! A client sends the header `Authorization: Deploy FINGERPRINT UNTIL SIGNATURE`. The signature covers the
//! method, the path, the expiry time `UNTIL` in seconds, and the digest of the body. An eavesdropper can
//! therefore only replay the same request for one minute, which does not change the deployed releases.
//!
//! Responses to other nodes carry a MAC computed with the cluster key. See `add_response_mac`.

use rustc_serialize::hex::ToHex;

use super::accept::{Rules, Who};
use crate::cli::units;
use crate::cluster::Key;
use crate::http::Request;
use crate::image::layout::digest;
use crate::secrets::{base64, openssh, PrivateKey};

pub(super) const SCHEME: &str = "Deploy ";
/// Lifetime of a request signature.
const VALID: u64 = 60;

fn message(method: &str, path: &str, until: u64, body: &[u8]) -> Vec<u8> {
    format!(
        "verwalter-deploy-v1\n{method} {path}\n{until}\n{}",
        digest(body).to_hex()
    )
    .into_bytes()
}

/// Returns the value of the `Authorization` header for a request, or `None` if the key is invalid.
///
/// `now` is in seconds since the Unix epoch.
pub fn sign(key: &PrivateKey, method: &str, path: &str, body: &[u8], now: u64) -> Option<String> {
    let until = now + VALID;
    let signature = key.sign(&message(method, path, until, body))?;
    let fingerprint = openssh::fingerprint(key.public());
    Some(format!(
        "{SCHEME}{fingerprint} {until} {}",
        base64::encode(&signature)
    ))
}

/// Verifies the signature of `request` and returns its signer. Error messages include a hint for the user.
pub fn check<'a>(rules: &'a Rules, request: &Request, now: u64) -> Result<&'a Who, String> {
    let header = request
        .headers
        .get("authorization")
        .and_then(|value| value.strip_prefix(SCHEME));
    let words: Vec<&str> = header.unwrap_or_default().split(' ').collect();
    let [fingerprint, until, signature] = words[..] else {
        return Err("the request is not signed; pass a deploy key with `verwalter deploy --key FILE`".into());
    };
    let who = rules.who(fingerprint).ok_or_else(|| {
        format!(
            "key {fingerprint} is not authorized on this node; an owner must add it to keys/ and deploy the \
            configuration"
        )
    })?;
    let until: u64 = until.parse().map_err(|_| {
        "the Authorization header of the request is malformed; send the request with `verwalter deploy`"
    })?;
    let signature = base64::decode(signature).and_then(|bytes| bytes.as_slice().try_into().ok());
    let signed = message(&request.method.to_string(), &request.path, until, &request.body);
    if !signature.is_some_and(|signature| who.key.has_signed(&signed, &signature)) {
        return Err(
            "invalid signature: the request was modified in transit or signed with another key; if a \
             proxy is in between, pass the address of the node itself with --to"
                .into(),
        );
    }
    if let Some(end) = who.until.filter(|end| end.to_seconds() <= now as i64) {
        return Err(format!(
            "key {} expired at {end}; use another key, or ask an owner to change `until` in keys/",
            who.name
        ));
    }
    match (until >= now, until <= now + 2 * VALID) {
        (true, true) => Ok(who),
        _ => Err(format!(
            "the clocks of the client and the node differ by {}; synchronize them",
            units::seconds((until - VALID.min(until)).abs_diff(now))
        )),
    }
}

/// Domain separator that distinguishes response MACs from other MACs made with the cluster key.
const ANSWER: &str = "carrier-answer";

/// Adds the request path and a MAC to a response body, to prove that a cluster node sent it for this path.
///
/// Without the MAC, a man in the middle could inject releases, because only the node that receives an upload
/// checks the deploy key.
pub fn seal(key: &Key, path: &str, body: &[u8]) -> Vec<u8> {
    let mut sealed = [path.as_bytes(), b"\n", body].concat();
    key.seal(ANSWER, &mut sealed);
    sealed
}

/// Verifies the MAC and the path of a response, and returns the body without them.
pub fn open<'a>(keys: &[Key], path: &str, sealed: &'a [u8]) -> Option<&'a [u8]> {
    let opened = keys.iter().find_map(|key| key.open(ANSWER, sealed))?;
    opened.strip_prefix(path.as_bytes())?.strip_prefix(b"\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::carrier::accept::tests::rules;
    use crate::carrier::record::tests::keys;
    use crate::http::{headers, Method};
    use crate::sys::fs::tests::Temp;

    #[test]
    fn an_answer_is_good_with_the_key_and_at_its_path() {
        let keys = [Key::new(b"the key of the cluster")];
        let sealed = seal(&keys[0], "/v1/news", b"{}");
        assert_eq!(open(&keys, "/v1/news", &sealed), Some(&b"{}"[..]));
        assert_eq!(open(&keys, "/v1/new", &sealed), None);
        assert_eq!(open(&keys, "/v1/news", b"/v1/news\n{}"), None);
        assert_eq!(
            open(&[Key::new(b"that of another one")], "/v1/news", &sealed),
            None
        );
    }

    #[test]
    fn a_pass_is_good_for_one_request_and_a_minute() {
        let t = Temp::new();
        let rules = rules(&t.0, "").unwrap().unwrap();
        let keys = keys();
        let ask = |pass: &str, path: &str, body: &[u8], now| {
            let request = Request {
                method: Method::Put,
                path: path.into(),
                query: String::new(),
                headers: headers(&[("Authorization", pass)]),
                body: body.into(),
            };
            check(&rules, &request, now).map(|who| who.name.clone())
        };
        let pass = sign(&keys[0], "PUT", "/v1/x", b"5", 1000).unwrap();
        assert_eq!(ask(&pass, "/v1/x", b"5", 1000), Ok("test-key".into()));
        assert_eq!(ask(&pass, "/v1/x", b"5", 1060), Ok("test-key".into()));
        assert!(ask(&pass, "/v1/x", b"6", 1000)
            .unwrap_err()
            .contains("modified in transit"));
        assert!(ask(&pass, "/v1/y", b"5", 1000)
            .unwrap_err()
            .contains("modified in transit"));
        assert!(ask(&pass.replace("1060", "2060"), "/v1/x", b"5", 1000).is_err());
        assert!(ask(&pass, "/v1/x", b"5", 1120)
            .unwrap_err()
            .contains("differ by 2m"));
        assert!(ask(&pass, "/v1/x", b"5", 800)
            .unwrap_err()
            .contains("differ by 3m20s"));
        let other = sign(&keys[1], "PUT", "/v1/x", b"5", 1000).unwrap();
        assert!(ask(&other, "/v1/x", b"5", 1000)
            .unwrap_err()
            .contains("an owner must add it"));
        for none in ["", "Deploy", "Deploy a b c d", "Cluster 1.2"] {
            assert!(
                ask(none, "/v1/x", b"5", 1000).unwrap_err().contains("--key FILE"),
                "{none}"
            );
        }
    }
}
