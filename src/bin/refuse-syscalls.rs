//! The `refuse-syscalls` test helper, a thin wrapper around the library.
fn main() {
    std::process::exit(orchestration::sys::seccomp::refuse_syscalls::main());
}
