//! Test fixtures: keys and an encrypted secret that were generated for the format documentation and for these
//! tests. The keys protect no real data.

/// Returns the test key's seed, the bytes 0x00 to 0x1f.
pub fn seed() -> [u8; 32] {
    std::array::from_fn(|i| u8::try_from(i).unwrap_or_default())
}

/// Encodes `bytes` as lowercase hex.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

/// The string `the_secret` with the namespace label `myapp`, encrypted for `PUBLIC_KEY`. The ephemeral
/// private key used for the encryption consisted of 32 bytes of 0x42.
pub const ENCRYPTED_SECRET: &str = "v2:i4+dWTpg:KqWSX0BY:8MtOoWUX:\
    EyxEK+AQ+9V+cmAzKKp25x/MwVA6riGTJ9FNnJmT9HLomKMXBeuQbrqP8GbPcBNMh8Sb7Gfv0G3k5GWaMogvjg==";

/// The public key that corresponds to `PRIVATE_KEY`.
pub const PUBLIC_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAOhB7/zzhC+HXDdGOdLwJln5NYwm6UNXx3chmQSVTG4 test-key\n";

/// The private key derived from `seed`, in the format written by ssh-keygen.
pub const PRIVATE_KEY: &str = "-----BEGIN OPENSSH PRIVATE KEY-----
b3BlbnNzaC1rZXktdjEAAAAABG5vbmUAAAAEbm9uZQAAAAAAAAABAAAAMwAAAAtzc2gtZW
QyNTUxOQAAACADoQe/884Qvh1w3RjnS8CZZ+TWMJulDV8d3IZkElUxuAAAAJABAgMEAQID
BAAAAAtzc2gtZWQyNTUxOQAAACADoQe/884Qvh1w3RjnS8CZZ+TWMJulDV8d3IZkElUxuA
AAAEAAAQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHwOhB7/zzhC+HXDdGOdLwJln
5NYwm6UNXx3chmQSVTG4AAAACHRlc3Qta2V5AQIDBAU=
-----END OPENSSH PRIVATE KEY-----
";

/// A second private key, unrelated to `PRIVATE_KEY`.
pub const OTHER_PRIVATE_KEY: &str = "-----BEGIN OPENSSH PRIVATE KEY-----
b3BlbnNzaC1rZXktdjEAAAAABG5vbmUAAAAEbm9uZQAAAAAAAAABAAAAMwAAAAtzc2gtZW
QyNTUxOQAAACBIFJMo+R2svy0kgO2IoxBoNcqMTb1ef/uerAhrb8eJCAAAAJDSuTlp0rk5
aQAAAAtzc2gtZWQyNTUxOQAAACBIFJMo+R2svy0kgO2IoxBoNcqMTb1ef/uerAhrb8eJCA
AAAEC6rpGCHx0RCT/lhFs4nyeAHO3pxddcO+pyZWEvNUu2LEgUkyj5Hay/LSSA7YijEGg1
yoxNvV5/+56sCGtvx4kIAAAACW90aGVyLWtleQECAwQ=
-----END OPENSSH PRIVATE KEY-----
";
