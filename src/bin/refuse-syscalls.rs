//! The `refuse-syscalls` test helper, a thin wrapper around the library.
fn main() {
    std::process::exit(orchestration::programs::refuse_syscalls());
}
