//! Links the static vagga with the code of its start side by side; `benches/order` tells why.

use std::env::var;

const SCRIPT: &str = "src/bin/vagga.ld";

fn main() {
    println!("cargo::rerun-if-changed={SCRIPT}");
    // Other builds may have a linker of the user's choice, and not every one understands the script.
    let features = var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    if features.split(',').any(|feature| feature == "crt-static") {
        println!("cargo::rustc-link-arg-bin=vagga=-T{SCRIPT}");
    }
}
