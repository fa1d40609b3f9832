//! The `lithos` executable, a thin wrapper around the library.
#![cfg_attr(target_env = "gnu", no_main)]

/// Entry point called by the C runtime. With glibc, the standard library obtains the arguments on its own.
#[cfg(target_env = "gnu")]
#[no_mangle]
extern "C" fn main() -> i32 {
    std::process::exit(orchestration::programs::lithos())
}

#[cfg(not(target_env = "gnu"))]
fn main() {
    std::process::exit(orchestration::programs::lithos());
}
