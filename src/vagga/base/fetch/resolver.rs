//! A DNS cache that resolves each host name once per client. ureq resolves the name for every request, even
//! on a reused connection, and installing packages takes hundreds of requests to one host.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use sys::hostnames;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Error};

/// Maximum number of addresses tried per host. This is the capacity of ureq's address list.
const MAX_ADDRESSES: usize = 16;
/// The time after which the other address family goes first.
const FAMILY_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates a ureq agent (HTTP client) that resolves each host name only once.
pub fn agent(config: Config) -> Agent {
    Agent::with_parts(config, DefaultConnector::new(), CachingDnsResolver::default())
}

/// A resolver that caches the addresses of each `host:port`.
#[derive(Debug, Default)]
struct CachingDnsResolver {
    cache: Mutex<HashMap<String, Vec<SocketAddr>>>,
}

impl Resolver for CachingDnsResolver {
    fn resolve(&self, uri: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let server = uri.scheme().zip(uri.authority());
        let server = server.and_then(|(scheme, authority)| DefaultResolver::host_and_port(scheme, authority));
        let server = server.ok_or_else(|| {
            Error::BadUri(format!(
                "{uri} has an unsupported scheme or no host name; expected a URL such as https://HOST/PATH"
            ))
        })?;
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if !cache.contains_key(&server) {
            cache.insert(server.clone(), resolve_host(&server)?);
        }
        let mut resolved = self.empty();
        let addresses = cache.get(&server).into_iter().flatten();
        addresses
            .take(MAX_ADDRESSES)
            .for_each(|address| resolved.push(*address));
        Ok(resolved)
    }
}

/// Resolves `host:port`. An IPv6 address must be in brackets.
fn resolve_host(server: &str) -> Result<Vec<SocketAddr>, Error> {
    let (host, port) = server.rsplit_once(':').ok_or(Error::HostNotFound)?;
    let port = port.parse().map_err(|_| Error::HostNotFound)?;
    let addresses = hostnames::resolve(host.trim_matches(['[', ']']), port)?;
    Ok(alternate_families(addresses, |address| {
        TcpStream::connect_timeout(address, FAMILY_PROBE_TIMEOUT)
            .is_err_and(|e| e.kind() == io::ErrorKind::TimedOut)
    }))
}

/// Alternates between IPv6 and IPv4, and starts with the other family if the first address `times_out`. ureq tries
/// one address at a time, so each connection would wait for a family whose packets the network drops.
fn alternate_families(
    addresses: Vec<SocketAddr>,
    times_out: impl Fn(&SocketAddr) -> bool,
) -> Vec<SocketAddr> {
    let starts_with_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (mut preferred, mut other): (Vec<SocketAddr>, Vec<_>) = addresses
        .iter()
        .partition(|address| address.is_ipv6() == starts_with_ipv6);
    if !other.is_empty() && preferred.first().is_some_and(times_out) {
        std::mem::swap(&mut preferred, &mut other);
    }
    let pairs = (0..addresses.len()).flat_map(|index| [preferred.get(index), other.get(index)]);
    pairs.flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_that_times_out_goes_second() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(|address| address.parse().unwrap()));
        let both = list("[::1]:1 [::1]:2 [::1]:3 127.0.0.1:4");
        assert_eq!(
            alternate_families(both.clone(), |_| false),
            list("[::1]:1 127.0.0.1:4 [::1]:2 [::1]:3")
        );
        assert_eq!(
            alternate_families(both, |_| true),
            list("127.0.0.1:4 [::1]:1 [::1]:2 [::1]:3")
        );
        let single = list("[::1]:1 [::1]:2");
        assert_eq!(
            alternate_families(single.clone(), |_| panic!("needless probe")),
            single
        );
    }
}
